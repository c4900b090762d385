//go:build interop

package zeoserver_test

import (
	"bufio"
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// scenario runs a scenario of testdata/client.py against srv, with the interpreter that
// RAIDSTORAGE_PYTHON names.
func scenario(t *testing.T, srv *server, name, dir string) {
	t.Helper()
	python := testutil.Python(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, port, err := net.SplitHostPort(srv.addr)
	if err != nil {
		t.Fatal(err)
	}
	out, err := exec.CommandContext(ctx, python, filepath.Join("testdata", "client.py"), name, port, dir).CombinedOutput()
	if err != nil {
		t.Errorf("%s: %v\n%s\nlog:\n%s", name, err, out, srv.log)
	}
}

// backends are the storages that clients are served from.
var backends = map[string]func(*testing.T) storage.Storage{
	"memory": func(*testing.T) storage.Storage { return memstorage.New("mem") },
	"file": func(t *testing.T) storage.Storage {
		return openFile(t, t.TempDir())
	},
}

func openFile(t *testing.T, dir string) storage.Storage {
	t.Helper()
	s, err := filestorage.Open(t.Context(), filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "served")})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestPythonClients(t *testing.T) {
	t.Parallel()
	for backend, open := range backends {
		for _, msgpack := range []bool{false, true} {
			for _, name := range []string{"commits", "conflicts", "undo", "iteration", "copies", "blobs"} {
				t.Run(backend+"/msgpack="+strconv.FormatBool(msgpack)+"/"+name, func(t *testing.T) {
					cfg := serving(open(t))
					cfg.Msgpack = msgpack
					scenario(t, serve(t, cfg), name, t.TempDir())
				})
			}
		}
	}
}

// TestConflictsOfPythonClientsAreMerged serves a file and a mirror.
func TestConflictsOfPythonClientsAreMerged(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"file", "mirror"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := openFile(t, t.TempDir())
			if name == "mirror" {
				s = openMirror(t, s, openFile(t, t.TempDir()))
			}
			scenario(t, serve(t, serving(s)), "merges", t.TempDir())
		})
	}
}

func openMirror(t *testing.T, members ...storage.Storage) storage.Storage {
	t.Helper()
	cfg := raidstorage.Config{StateDir: t.TempDir()}
	for i, s := range members {
		open := func(context.Context) (storage.Storage, error) { return s, nil }
		cfg.Backends = append(cfg.Backends, storage.Backend{Name: strconv.Itoa(i), Open: open})
	}
	m, err := raidstorage.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func TestPythonClientsResolveConflicts(t *testing.T) {
	t.Parallel()
	for _, msgpack := range []bool{false, true} {
		cfg := serving(memstorage.New("mem"))
		cfg.Msgpack, cfg.ClientConflictResolution = msgpack, true
		scenario(t, serve(t, cfg), "resolution", t.TempDir())
	}
}

func TestPythonClientOfAReadOnlyServer(t *testing.T) {
	t.Parallel()
	s := memstorage.New("mem")
	fill(t, s, 1, 1)
	cfg := serving(s)
	cfg.ReadOnly = true
	scenario(t, serve(t, cfg), "read_only", t.TempDir())
}

// TestPythonClientVerifiesItsCache restarts the server between two runs of a client with a
// persistent cache.
func TestPythonClientVerifiesItsCache(t *testing.T) {
	t.Parallel()
	data, dir := t.TempDir(), t.TempDir()
	s := openFile(t, data)
	srv := serve(t, serving(s))
	scenario(t, srv, "cache_fill", dir)
	if err := srv.Close(); err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	scenario(t, serve(t, serving(openFile(t, data))), "cache_verify", dir)
}

// A Python client lists two servers, one of which cannot confirm that it leads. The client uses the
// other. After that one stops and the first has confirmed, the client connects to the first.
func TestPythonClientWaitsForAServerThatDoesNotKnow(t *testing.T) {
	t.Parallel()
	cfg := serving(memstorage.New("mem"))
	sure := serve(t, cfg)
	scenario(t, sure, "cache_fill", t.TempDir()) // otherwise the client would start with a commit
	l := leadershipCheck{err: errFenced}
	cfg.Fresh = l.fresh
	unsure := serve(t, cfg)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, testutil.Python(t), "-c", `
import sys, time, ZEO
addresses = [("127.0.0.1", int(a.rsplit(":", 1)[1])) for a in sys.argv[1:]]
db = ZEO.DB(addresses, wait_timeout=50)
print("connected", flush=True)
sys.stdin.readline()
while True: # as applications do
    try:
        with db.transaction() as connection:
            connection.root()["x"] = 1
        break
    except ZEO.Exceptions.ClientDisconnected:
        time.sleep(0.1)
print("committed", flush=True)
db.close()
`, unsure.addr, sure.addr)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatalf("RAIDSTORAGE_PYTHON names no Python with ZEO: %v", err)
	}
	lines := bufio.NewScanner(out)
	says := func(want string) {
		if !lines.Scan() || lines.Text() != want {
			cancel()
			cmd.Wait()
			t.Fatalf("the client printed %q, want %q\n%s", lines.Text(), want, &stderr)
		}
	}
	says("connected")
	if n := sure.Status()["1"].Connections; n != 1 {
		t.Errorf("%d clients have registered with the server that knows", n)
	}
	if err := sure.Close(); err != nil {
		t.Fatal(err)
	}
	l.waits(t, unsure, 3) // the client has reconnected, and waits
	l.set(nil, nil)
	unsure.until(t, "the client", func(s zeoserver.Status) bool { return s.Connections == 1 })
	in.Write([]byte("\n"))
	says("committed")
	if err := cmd.Wait(); err != nil {
		t.Errorf("%v\n%s", err, &stderr)
	}
}

// During a failover, a standby answers no ping and greets no new connection.
func TestReadAheadClientWaitsForTheNextLeader(t *testing.T) {
	t.Parallel()
	var l leadershipCheck
	srv := serve(t, zeoserver.Config{Fresh: l.fresh})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, testutil.Python(t), "-c", `
import sys, threading, zeoraid.client
storage = zeoraid.client.ClientStorage(("127.0.0.1", int(sys.argv[1].rsplit(":", 1)[1])), server_timeout=2)
print(flush=True)
sys.stdin.readline()
threading.Timer(4, print, kwargs={"flush": True}).start()
storage.ping()
storage.close()
`, srv.addr)
	var stderr strings.Builder
	cmd.Env, cmd.Stderr = append(os.Environ(), "PYTHONPATH=../python"), &stderr
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	lines, elected := bufio.NewScanner(out), make(chan struct{})
	lines.Scan()
	l.set(nil, elected)
	in.Close()
	lines.Scan() // twice the client's timeout has passed
	close(elected)
	if err := cmd.Wait(); err != nil {
		t.Errorf("%v\n%s", err, &stderr)
	}
}
