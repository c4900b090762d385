package main

import (
	"os"
	"path/filepath"
	"testing"
)

func TestStandbyWithAUnixAdminSocketReportsTheLeadersStatus(t *testing.T) {
	t.Parallel()
	s := newSite(t, 87)
	dir, err := os.MkdirTemp("", "admin") // t.TempDir is too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	names := []string{"one", "two"}
	for _, name := range names {
		s.ports[name+" admin"] = filepath.Join(dir, name)
	}
	for _, name := range names {
		s.start(name, nil)
	}
	for _, name := range names {
		if status := s.tells(name, "optimal: mirror 1: 2 of 2 backends in sync; led by "); status != exitClean {
			t.Errorf("host %s: exit status %d", name, status)
		}
	}
}
