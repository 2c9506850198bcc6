//go:build !linux && !darwin && !freebsd

package server

import "io/fs"

func openFilesMax() int { return 0 }

func ownedByOther(fs.FileInfo) bool { return false }
