//go:build interop && linux

package failovertests

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// logDir returns an empty directory for the logs of a test.
func logDir(t *testing.T) string {
	parent := os.Getenv("RAIDSTORAGE_FAILOVER_LOGS")
	if parent == "" {
		return t.TempDir()
	}
	dir := filepath.Join(parent, t.Name())
	testutil.Must(t, os.RemoveAll(dir))
	testutil.Must(t, os.MkdirAll(dir, 0o755))
	return dir
}

// step logs an action or a measurement, with a time that matches the logs of the hosts.
func (s *site) step(format string, args ...any) {
	if s.t.Context().Err() != nil {
		return // the site is being removed
	}
	line := time.Now().Format("15:04:05.000 ") + fmt.Sprintf(format, args...)
	s.steps = append(s.steps, line)
	fmt.Fprintln(s.t.Output(), line)
}

// report saves the steps. After a failure, it prints each host's status and the end of its log.
func (s *site) report() {
	testutil.Must(s.t, os.WriteFile(filepath.Join(s.logs, "steps"), []byte(strings.Join(s.steps, "\n")+"\n"), 0o644))
	if !s.t.Failed() {
		return
	}
	for _, h := range s.hosts {
		status := "not running"
		if h.running() {
			status, _ = h.statusLine()
		}
		log, _ := os.ReadFile(h.logPath()) // missing if the host never started
		lines := slices.Collect(strings.Lines(string(log)))
		s.t.Logf("status of %s: %s\nend of %s:\n%s", h, status, h.logPath(), strings.Join(lines[max(0, len(lines)-25):], ""))
	}
}
