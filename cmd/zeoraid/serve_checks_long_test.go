//go:build long

package main

import (
	"os"
	"path/filepath"
	"testing"
)

func TestStatusShowsTheLostFileOfAnIdleStandby(t *testing.T) {
	t.Parallel()
	for i, damage := range []struct {
		name  string
		apply func(path string) error
	}{
		{"removed", os.Remove},
		{"cut", func(path string) error { return os.Truncate(path, 4) }},
	} {
		t.Run(damage.name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, 175+i)
			leader, standby := s.startBoth()
			s.awaitStatus(leader.name, "2 of 2 backends in sync")
			commitTo(t, s.ports[leader.name+" zeo"], "1", 1)
			path := filepath.Join(s.dir, standby.name, "Data.fs")
			must(t, damage.apply(path))
			if s.awaitStatus(leader.name, path) == exitClean {
				t.Error("the status is healthy")
			}
		})
	}
}
