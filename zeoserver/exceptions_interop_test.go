//go:build interop

package zeoserver_test

import (
	"context"
	"encoding/json"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/door"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// pythonClient is a version of the Python client.
type pythonClient struct {
	name, python string
	msgpack      bool // it has that package
}

// pythonClients returns the current clients, and those that .ci/old-clients installs.
func pythonClients(t *testing.T) []pythonClient {
	zeo5, old := os.Getenv("RAIDSTORAGE_PYTHON5"), os.Getenv("RAIDSTORAGE_OLD")
	if zeo5 == "" || old == "" {
		t.Fatal("set RAIDSTORAGE_PYTHON5 to the output of .ci/python requirements-zeo5.txt, and RAIDSTORAGE_OLD to that of .ci/old-clients")
	}
	clients := []pythonClient{{"zeo6", testutil.Python(t), true}, {"zeo5", zeo5, true}}
	for dir, suffix := range map[string]string{"old": "", "old3": "-python3"} {
		lists, err := filepath.Glob(filepath.Join("..", ".ci", dir, "*.txt"))
		if err != nil || len(lists) == 0 {
			t.Fatalf("no clients in .ci/%s: %v", dir, err)
		}
		for _, list := range lists {
			name := strings.TrimSuffix(filepath.Base(list), ".txt") + suffix
			clients = append(clients, pythonClient{name: name, python: filepath.Join(old, name, "bin", "python")})
		}
	}
	return clients
}

// serveErrors returns the addresses of a server of a failingStorage, and of a caching proxy for it. The
// proxy decodes and encodes each error again, in the gateway that a standby also uses.
func serveErrors(t *testing.T, msgpack bool) (direct, proxy string) {
	s := newFailingStorage()
	fill(t, s, 1, 10)
	cfg := serving(s)
	cfg.Msgpack = msgpack
	srv := serve(t, cfg)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	log := new(testutil.Buffer)
	opts := door.Options{Servers: []string{srv.addr}, CacheBytes: 1 << 20, Logger: slog.New(slog.NewTextHandler(log, nil))}
	served := make(chan error, 1)
	go func() { served <- door.Serve(t.Context(), l, opts) }()
	t.Cleanup(func() {
		if err := <-served; err != nil {
			t.Errorf("the proxy failed: %v\n%s", err, log)
		}
	})
	c, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{l.Addr().String()}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	// A client that is only relayed looks like a direct one.
	if all := srv.Clients(); !slices.ContainsFunc(all, func(c zeoserver.Client) bool { return c.Host != "" }) {
		t.Fatalf("the proxy does not use its gateway: %+v\n%s", all, log)
	}
	return srv.addr, l.Addr().String()
}

// raisedError is a line that testdata/errors.py prints.
type raisedError struct {
	Route, Call string
	Row         int
	Protocol5   bool
	Class       string
	Description string
}

func TestPythonClientsRaiseEveryError(t *testing.T) {
	t.Parallel()
	for _, client := range pythonClients(t) {
		t.Run(client.name, func(t *testing.T) {
			t.Parallel()
			rows := sentErrors()
			direct, proxy := serveErrors(t, false)
			routes := []string{"direct=" + direct, "proxy=" + proxy}
			if client.msgpack {
				direct, proxy = serveErrors(t, true)
				routes = append(routes, "direct-msgpack="+direct, "proxy-msgpack="+proxy)
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			cmd := exec.CommandContext(ctx, client.python, append([]string{filepath.Join("testdata", "errors.py"), strconv.Itoa(len(rows))}, routes...)...)
			stderr := new(testutil.Buffer)
			cmd.Stderr = stderr
			out, err := cmd.Output()
			if want := 2 * len(routes) * len(rows); err != nil || strings.Count(string(out), "\n") != want {
				t.Errorf("the client reported %d of %d errors: %v\n%s", strings.Count(string(out), "\n"), want, err, stderr)
			}
			for line := range strings.Lines(string(out)) {
				var got raisedError
				if err := json.Unmarshal([]byte(line), &got); err != nil {
					t.Fatalf("%q: %v", line, err)
				}
				got.check(t, rows[got.Row])
			}
		})
	}
}

func (got raisedError) check(t *testing.T, row sentError) {
	class, shows := row.raisedV4, row.shows
	if got.Protocol5 {
		class = row.raised
	}
	if row.raised == "KeyError" && got.Call == "load" && strings.HasPrefix(got.Route, "proxy") {
		class, shows = "POSKeyError", "0x07" // from a load, it means that the object is missing
	}
	// In MessagePack a nested exception is a pair, which ZODB cannot format. Python's server sends the
	// same, and released Go clients accept nothing else.
	unprintable := class == "MultipleUndoErrors" && strings.HasSuffix(got.Route, "msgpack")
	if got.Class != class || !regexp.MustCompile(shows).MatchString(got.Description) {
		t.Errorf("%s, %s: %q is raised as %s %q, want %s with %q", got.Route, got.Call, row.err, got.Class, got.Description, class, shows)
	}
	if strings.HasPrefix(got.Description, "unprintable") != unprintable {
		t.Errorf("%s, %s: %q prints as %q", got.Route, got.Call, row.err, got.Description)
	}
}
