package chart

import (
	"time"

	"github.com/ferrymq/ferrymq/console/internal/words"
	"github.com/ferrymq/ferrymq/internal/text/duration"
)

// Unit is the unit of the values of a chart.
type Unit int

const (
	Messages Unit = iota
	PerSecond
	Seconds
)

func (u Unit) text(v float32) string {
	switch {
	case u == PerSecond:
		return words.Rate(v)
	case u == Seconds && v > 0:
		return words.About(time.Duration(v * float32(time.Second)))
	}
	return words.Count(uint64(v + 0.5))
}

// mark returns the label of a round value on the axis.
func (u Unit) mark(v float64) string {
	if u == Seconds {
		return duration.Format(time.Duration(v) * time.Second)
	}
	return words.Count(uint64(v))
}

const minute, hour, day = 60, 60 * 60, 24 * 60 * 60

var roundSeconds = []float64{1, 2, 5, 10, 15, 30, minute, 2 * minute, 5 * minute, 10 * minute, 15 * minute, 30 * minute, hour, 2 * hour, 3 * hour, 6 * hour, 12 * hour}

// step returns the lowest round value that is no less than least.
func (u Unit) step(least float64) float64 {
	if u != Seconds {
		return round(least)
	}
	for _, step := range roundSeconds {
		if step >= least {
			return step
		}
	}
	return day * round(least/day)
}

// round returns the lowest whole, round number that is no less than least.
func round(least float64) float64 {
	for power := 1.0; ; power *= 10 {
		for _, step := range []float64{1, 1.5, 2, 3, 4, 5} {
			if n := step * power; n >= least && n != 1.5 {
				return n
			}
		}
	}
}
