//go:build long

package main

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/process/daemon"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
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
			testutil.Must(t, damage.apply(path))
			if s.awaitStatus(leader.name, path) == exitClean {
				t.Error("the status is healthy")
			}
		})
	}
}

func TestStatusWarnsOfWhatARestartWouldLose(t *testing.T) {
	t.Parallel()
	dir := testutil.ShortDir(t)
	path := writeCheckedConfig(t, dir, "</raidstorage>", "</raidstorage>\n<filestorage plain>\npath DIR/plain.fs\n</filestorage>")
	s, _ := startServer(t, "serve", "-config", path)
	other, err := raidstorage.OpenFileRegister(filepath.Join(dir, "other"))
	testutil.Must(t, err)
	testutil.Must(t, other.CompareAndSet(t.Context(), raidstorage.Membership{Epoch: 1, Mirror: "other"}), other.Close())
	record := filepath.Join(dir, "new/state/membership.json")
	testutil.Must(t, os.Rename(filepath.Join(dir, "other/membership.json"), record))
	writeText(t, filepath.Join(dir, "token"), "fedcba9876543210")
	awaitStatusText(t, s, exitRecovering, "lacks the membership record")
	awaitStatusText(t, s, exitRecovering, "it has another membership record")
	awaitStatusText(t, s, exitRecovering, "token-file: the file has changed")
	for _, c := range []struct{ route, want string }{
		{"/", "lacks the membership record"}, {"/", "plain is not mirrored"}, {"/metrics", `kind="check-state"`},
		{"/metrics", `kind="state-dir-lost"`},
	} {
		request, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, s.admin+c.route, nil)
		request.Close = true
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(response.Body)
		response.Body.Close()
		if !strings.Contains(string(body), c.want) {
			t.Errorf("%s lacks %q: %v", c.route, c.want, err)
		}
	}
	testutil.Must(t, os.Rename(record, record+".other"))
	writeText(t, filepath.Join(dir, "token"), "0123456789abcdef")
	awaitStatusText(t, s, exitClean, "note: storage plain is not mirrored")
}

func TestStatusWarnsOfAMistypedPathUntilItIsApplied(t *testing.T) {
	t.Parallel()
	dir := testutil.ShortDir(t)
	s, _ := startServer(t, "serve", "-config", writeCheckedConfig(t, dir))
	writeCheckedConfig(t, dir, "b/Data.fs", "b/Date.fs", "b/blobs", "b/blods")
	awaitStatusText(t, s, exitRecovering, "the path of backend")
	awaitStatusText(t, s, exitRecovering, "the blob-dir of backend")
	runExpecting(t, exitClean, "applied", "reload", "-token-file", dir+"/token", "-admin", s.admin)
	awaitStatusText(t, s, exitClean, "optimal")
}

func TestStatusWarnsOfAReadOnlyStandby(t *testing.T) {
	t.Parallel()
	s := newSite(t, 177)
	leader, standby := s.startBoth()
	standby.stop()
	s.start(standby.name, func(o *daemon.Options) { o.Started.Server.ReadOnly = true })
	s.awaitStatus(leader.name, "on host "+standby.name+", <zeo> has read-only")
}

func TestLeaderShowsTheFindingsOfAStandby(t *testing.T) {
	t.Parallel()
	s := newSite(t, 174)
	leader, standby := s.startBoth()
	s.awaitStatus(leader.name, "standing by")
	if err := os.Remove(filepath.Join(s.stateDir(standby.name), "lock")); err != nil {
		t.Fatal(err)
	}
	if s.awaitStatus(leader.name, "warning: on host "+standby.name+", state-dir") == exitClean {
		t.Error("the status is healthy")
	}
}
