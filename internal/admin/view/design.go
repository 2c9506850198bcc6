package view

import (
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/design"
)

// Design is the JSON of a design.
type Design struct {
	Queue       string          `json:"queue"`
	Processes   int             `json:"processes"`
	Concurrency int             `json:"concurrency"` // of each process
	Prefetch    int             `json:"prefetch"`    // of each process
	Choices     []Choice        `json:"choices"`
	Patterns    []Pattern       `json:"patterns"`
	Busy        float64         `json:"busy"`             // share of the time in which the handlers work
	Capacity    float64         `json:"capacity_per_s"`   // messages
	Throughput  float64         `json:"throughput_per_s"` // messages of 1 KiB that a shard is taken to carry
	Wait        *Wait           `json:"wait,omitempty"`   // missing if it grows for ever
	Outage      int64           `json:"outage_ms"`        // of the backlog
	Most        uint64          `json:"backlog_messages"` // at most
	Gone        *int64          `json:"backlog_gone_ms"`  // from the end of the outage; null: never
	Backlog     []Point         `json:"backlog"`
	Memory      uint64          `json:"memory_bytes"`           // of a node
	Disk        uint64          `json:"disk_bytes"`             // of a node
	Network     uint64          `json:"network_bytes_per_s"`    // sent by the leader
	DiskWrites  uint64          `json:"disk_write_bytes_per_s"` // of a node
	Traffic     ZoneTraffic     `json:"zone_traffic"`
	Warnings    []DesignWarning `json:"warnings"`
	Commands    []string        `json:"commands"`
	Program     string          `json:"program"`
	AMQP        []Step          `json:"amqp"`
	History     *DesignHistory  `json:"history,omitempty"`
	Try         *Try            `json:"try,omitempty"`
}

// DesignOf converts a setup and its forecast.
func DesignOf(s *design.Setup, f *design.Forecast, choices []Choice) Design {
	v := Design{
		Queue: s.Queue, Processes: s.Processes, Concurrency: s.Concurrency, Prefetch: s.Prefetch,
		Choices: choices, Patterns: PatternsOf(s.Needs.Patterns()),
		Busy: f.Busy, Capacity: f.Capacity, Throughput: s.Needs.Throughput, Wait: WaitOf(f.Wait), Outage: f.Backlog.Outage.Milliseconds(), Most: f.Backlog.Most,
		Memory: f.Memory, Disk: f.Disk, Network: f.Network, Warnings: []DesignWarning{}, Commands: s.Commands(), Program: s.Program(),
		DiskWrites: f.DiskWrites, Traffic: ZoneTraffic{volumeOf(f.Traffic.Spread), volumeOf(f.Traffic.AtLeader), volumeOf(f.Traffic.Subscription)},
	}
	if h := s.History(); h != nil {
		v.History = &DesignHistory{h.Source, h.Messages, h.Disk, h.Memory}
	}
	if gone := f.Backlog.Gone.Milliseconds(); !f.Backlog.Grows {
		v.Gone = &gone
	}
	for _, p := range f.Backlog.Points {
		v.Backlog = append(v.Backlog, Point{p.At.Milliseconds(), p.Messages})
	}
	for _, w := range f.Warnings {
		v.Warnings = append(v.Warnings, DesignWarning(w))
	}
	for _, step := range s.AMQPSteps() {
		v.AMQP = append(v.AMQP, Step(step))
	}
	return v
}

// DesignHistory is the JSON of design.History.
type DesignHistory struct {
	Source   string `json:"source"`
	Messages uint64 `json:"messages"`
	Disk     uint64 `json:"disk_bytes"`   // of a node
	Memory   uint64 `json:"memory_bytes"` // of a node
}

// ZoneTraffic is the JSON of design.Traffic.
type ZoneTraffic struct {
	Spread       Volume `json:"spread"`
	AtLeader     Volume `json:"at_leader"`
	Subscription Volume `json:"each_further_subscription"`
}

// Volume is an amount of traffic.
type Volume struct {
	Bytes     uint64  `json:"bytes_per_s"`
	Terabytes float64 `json:"tb_per_month"`
}

func volumeOf(perSecond uint64) Volume { return Volume{perSecond, design.Terabytes(perSecond)} }

// Step is an instruction, with the command that carries it out.
type Step struct {
	Text    string `json:"text"`
	Command string `json:"command,omitempty"`
}

// Try compares predicted waiting times with measured ones.
type Try struct {
	Messages  int    `json:"messages"`
	Left      uint64 `json:"left"` // not processed
	Predicted *Wait  `json:"predicted"`
	Measured  *Wait  `json:"measured"`
	Latency   *Wait  `json:"latency"` // of the cluster: from a publish to its confirm
}

// Choice is a setting, named like its flag of `ferry queue create`, or the number of
// handlers.
type Choice struct {
	Name   string `json:"name"`
	Value  string `json:"value"`
	Reason string `json:"reason"`
}

// Wait is how long messages wait for a handler.
type Wait struct {
	Mean float64 `json:"mean_ms"`
	P50  float64 `json:"p50_ms"`
	P99  float64 `json:"p99_ms"`
}

// WaitOf converts a waiting time. It returns nil for one that grows for ever.
func WaitOf(w design.Wait) *Wait {
	ms := func(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
	if w.Grows {
		return nil
	}
	return &Wait{ms(w.Mean), ms(w.P50), ms(w.P99)}
}

// Point is the backlog at a time after the beginning of an outage.
type Point struct {
	At       int64  `json:"at_ms"`
	Messages uint64 `json:"messages"`
}

// DesignWarning is something that a setup does not cope with.
type DesignWarning struct {
	Kind string `json:"kind"`
	Text string `json:"text"`
}

// Pattern is a need, and the feature that fits it.
type Pattern struct {
	Need    string `json:"need"`
	Use     string `json:"use"`
	Command string `json:"command"`
	Go      string `json:"go"`
	AMQP    string `json:"amqp"`
	Policy  string `json:"policy,omitempty"` // the command that sets it
}

// PatternsOf converts patterns to plain text.
func PatternsOf(all []design.Pattern) []Pattern {
	views := []Pattern{}
	for _, p := range all {
		views = append(views, Pattern{p.Need, plainMarkdown(p.Use), plainMarkdown(p.Command), plainMarkdown(p.Call), plainMarkdown(p.AMQP), p.Policy})
	}
	return views
}

// plainMarkdown returns text without the marks of code.
func plainMarkdown(text string) string { return strings.ReplaceAll(text, "`", "") }
