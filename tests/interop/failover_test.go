//go:build interop

package interop_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// nativeMirror is `zeoraid serve` with two local files. It is killed and restarted at the same
// address.
type nativeMirror struct {
	dir, program string
	address      string
	starts       int
	raid         *raid
}

func newNativeMirror(ctx context.Context, t *testing.T) *nativeMirror {
	t.Helper()
	m := &nativeMirror{dir: t.TempDir(), program: build(ctx, t), address: freeAddress(t)}
	for _, name := range []string{"1", "2"} {
		if err := os.Mkdir(m.backendDir(name), 0o777); err != nil {
			t.Fatal(err)
		}
	}
	return m
}

func (m *nativeMirror) backendDir(name string) string { return filepath.Join(m.dir, name) }

// start starts the server, varying the encoding and client-side conflict resolution with each
// start.
func (m *nativeMirror) start(ctx context.Context, t *testing.T) {
	t.Helper()
	path := filepath.Join(m.dir, "zeoraid.conf")
	conf := fmt.Sprintf(`
		<zeo>
		  address %s
		  msgpack %t
		  client-conflict-resolution %t
		</zeo>
		<admin>
		  address 127.0.0.1:0
		</admin>
		<raidstorage 1>
		  state-dir %[4]s/state
		  <filestorage 1>
		    path %[4]s/1/Data.fs
		    blob-dir %[4]s/1/blobs
		  </filestorage>
		  <filestorage 2>
		    path %[4]s/2/Data.fs
		    blob-dir %[4]s/2/blobs
		  </filestorage>
		</raidstorage>
	`, m.address, m.starts%2 == 1, m.starts/2%2 == 1, m.dir)
	if err := os.WriteFile(path, []byte(conf), 0o666); err != nil {
		t.Fatal(err)
	}
	m.starts++
	m.raid = serveProgram(ctx, t, m.program, "-config", path)
}

// check runs `zeoraid fs check` on the files after the server has exited.
func (m *nativeMirror) check(ctx context.Context, t *testing.T) {
	t.Helper()
	for _, name := range []string{"1", "2"} {
		path := filepath.Join(m.backendDir(name), "Data.fs")
		if out, err := exec.CommandContext(ctx, m.program, "fs", "check", path).CombinedOutput(); err != nil {
			t.Errorf("fs check %s: %v\n%s", path, err, out)
		}
	}
}

// TestClientsSurviveKills repeatedly kills the server while Python clients commit, at random
// moments and between a vote and its finish. No acknowledged commit is lost, no client finds the
// server behind its cache, and the caches are correct.
func TestClientsSurviveKills(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	m := newNativeMirror(ctx, t)
	m.start(ctx, t)
	f := newClientGroup(ctx, t, m.address, 4)
	f.startAll(ctx, t)
	const kills = 18
	for kill := range kills {
		if kill%4 == 3 {
			f.killBetweenVoteAndFinish(ctx, t, m.raid.process)
		} else {
			f.moment(ctx, t, 25)
			m.raid.kill(ctx, t)
		}
		m.start(ctx, t)
	}
	f.allCommit(ctx, t, 3)
	f.stop(ctx, t, f.clients...)
	f.status(ctx, t, m.raid, 0)
	f.compare(ctx, t, f.clients...)
	m.raid.stop(ctx, t)
	f.files(ctx, t, m.backendDir("1"), m.backendDir("2"))
	m.check(ctx, t)
}

// killBetweenVoteAndFinish kills a server when one client has voted and has not sent its
// finish.
func (f *clientGroup) killBetweenVoteAndFinish(ctx context.Context, t *testing.T, server *process) {
	t.Helper()
	c := f.clients[f.random.IntN(len(f.clients))]
	c.order(t, "pause")
	f.await(ctx, t, c.name+" has voted", func() bool { return c.voted })
	server.kill(ctx, t)
	c.voted = false
	c.order(t, "go")
}
