// Package storage makes runs with a backlog in files under two faults that overlap.
//
// A run fills three nodes with a backlog (workload.Stock), injects a second fault in the middle
// of a first one, and lets the cluster recover. Without traffic it then measures the disks, lists
// the messages, restarts all nodes, and at last consumes everything.
//
// It owns the choice of the faults (plan.go), the faults (faults.go, damage.go, backup.go) and
// the phases of a run (run.go). Each node has a file system of its own in memory (disk.go), so
// a full disk is a real one, and files that are deleted but open count as used. The package only
// records: package usage measures, and package check judges. It reads no log lines of the nodes, and
// of their files it knows only those with bodies.
//
// Start reading at plan.go, then run.go.
package storage
