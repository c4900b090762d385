//go:build interop

package interop_test

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/door"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// TestZODBSuitesThroughACachingProxy runs ZODB's and ZEO's tests through the proxy.
// RAIDSTORAGE_PROXY_SUITES=1 runs them all.
func TestZODBSuitesThroughACachingProxy(t *testing.T) {
	t.Parallel()
	suites := []suite{{name: "selection", match: `^testZEO\.BlobAdapted.*(Blob|LoadBefore|PackAllRevisions|SimpleTransactionalUndo)`, leaveOut: slowCases, level: 1, least: 8, shards: 1}}
	if _, all := seeded.Env(t, "RAIDSTORAGE_PROXY_SUITES"); all {
		suites = []suite{
			{name: "all", leaveOut: `BlobWritable.*\.test|SSLTests\.test|^RaceTests`, level: 1, least: 300, shards: 5},
			{name: "races", match: `^RaceTests\.`, level: 10, seconds: 200, least: 3, shards: 2},
			{name: "our client", readAhead: true, msgpack: true, match: storageCases, leaveOut: slowCases, level: 1, least: 120, shards: 2},
		}
	}
	for _, s := range suites {
		s.python, s.kind, s.proxied = "RAIDSTORAGE_PYTHON", inMirror, true
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			s.run(t)
		})
	}
}

// startProxy starts a proxy of the server that listens as spec says.
func (s *server) startProxy(spec serverSpec) error {
	l, err := listen(spec)
	if err != nil {
		return err
	}
	opts := door.Options{Servers: []string{s.address}, Logger: logger()}
	if spec.proxied {
		opts.CacheBytes = 16 << 20
	}
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() { served <- door.Serve(ctx, l, opts) }()
	s.address, s.stopProxy = l.Addr().String(), func() error {
		cancel()
		return <-served
	}
	return nil
}

func TestOldClientsBehindACachingProxy(t *testing.T) {
	t.Parallel()
	for _, client := range []string{"zodb310", "zeo52"} {
		t.Run(client, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			dir := t.TempDir()
			proxy, address := startFailoverProxy(ctx, t, build(ctx, t), []string{serveTwoFiles(ctx, t, dir).zeo}, "-cache-size", "16MB")
			if out := must(t, dir, oldPython(t, client), oldScript(t), address, t.TempDir()); !strings.HasSuffix(out, "done\n") {
				t.Fatalf("the client script did not complete; output: %q", out)
			}
			if _, errs, status := output(t, dir, testutil.Python(t), "-c", connectOnce, address); status == 0 || !strings.Contains(errs, "is a Python 2 database") {
				t.Errorf("a Python 3 client: status %d, %s", status, errs)
			}
			// A proxy that only relays leaves the refusal to the server.
			within(t, time.Minute, "the proxy's own refusal", func() bool { return strings.Contains(proxy.output(), "client refused") })
		})
	}
}

func TestACachingProxyRelaysToRunzeo(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	server := newRunzeo(t, t.TempDir())
	server.start(ctx, t)
	proxy, address := startFailoverProxy(ctx, t, build(ctx, t), []string{server.address}, "-cache-size", "16MB")
	within(t, time.Minute, "the warning", func() bool { return strings.Contains(proxy.output(), "caching requires zeoraid") })
	must(t, t.TempDir(), testutil.Python(t), "-c", connectOnce, address)
}

// Like zeoraid up to version 0.7, runzeo shows that it is read-only only by refusing a writer.
func TestAProxyLeavesAReadOnlyRunzeoForAWritableServer(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	reports, main := newRunzeo(t, t.TempDir()), newRunzeo(t, t.TempDir())
	conf := fmt.Sprintf("<zeo>\n address %s\n read-only true\n</zeo>\n<mappingstorage 1/>\n", reports.address)
	testutil.Must(t, os.WriteFile(reports.conf, []byte(conf), 0o666))
	reports.start(ctx, t)
	proxy, address := startFailoverProxy(ctx, t, build(ctx, t), []string{reports.address, main.address})
	relaysTo := func(server *runzeo) func() bool {
		return func() bool { return strings.Contains(proxy.output(), `"leader found" server=`+server.address) }
	}
	within(t, time.Minute, "the read-only server", relaysTo(reports))
	main.start(ctx, t)
	within(t, time.Minute, "the writable server", relaysTo(main))
	must(t, t.TempDir(), testutil.Python(t), "-c", connectOnce, address)
}
