//go:build unix

package daemon

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// An orchestrator would kill a server that rebuilds an index or restores its database, again and again.
func TestALongStartPassesLivenessProbesAndShowsItsProgress(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	socket := filepath.Join(dir, "s")
	cfg, err := config.Default(dir, "127.0.0.1:0", socket, "")
	testutil.Must(t, err)
	file := filepath.Join(dir, "1", "Data.fs")
	testutil.Must(t, os.Mkdir(filepath.Dir(file), 0o700))
	s, err := filestorage.Open(t.Context(), file, filestorage.Options{})
	testutil.Must(t, err)
	storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error { return txn.Store(t.Context(), 0, 0, []byte("root")) })
	testutil.Must(t, s.Close())
	// The start waits for the contents of the index.
	testutil.Must(t, os.Remove(file+".index"))
	testutil.Must(t, syscall.Mkfifo(file+".index", 0o600))
	index, err := os.OpenFile(file+".index", os.O_RDWR, 0)
	testutil.Must(t, err)

	stdout, w := io.Pipe()
	defer background.Go(t.Context(), func(ctx context.Context) {
		w.CloseWithError(Run(ctx, Options{Started: cfg, Stdout: w, Stderr: io.Discard}))
	})()
	defer stdout.Close()
	defer index.Close()

	web := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}}}
	get := func(path string) string {
		r, err := web.Get("http://localhost" + path)
		if err != nil {
			return err.Error()
		}
		defer r.Body.Close()
		body, _ := io.ReadAll(r.Body)
		return fmt.Sprint(r.StatusCode, " ", string(body))
	}
	testutil.Eventually(t, time.Minute, 20*time.Millisecond, "the liveness probe passes", func() bool { return get("/healthz") == "200 ok\n" })
	if got := get("/readyz"); got != "503 the server is starting\n" {
		t.Errorf("/readyz: %s", got)
	}
	if got := get("/"); !strings.Contains(got, "<h1>Starting</h1>") || !strings.Contains(got, "Loading the index of "+file) {
		t.Errorf("the page: %s", got)
	}
	client := admin.Client{URL: "unix:" + socket}
	if _, err := client.Status(t.Context()); !strings.Contains(fmt.Sprint(err), "the server is starting; loading the index of ") {
		t.Errorf("status: %v", err)
	}

	// A script that has found the address open must not be refused later. A link leads only to the socket that is open now.
	testutil.Must(t, os.Link(socket, socket+"2"))
	client = admin.Client{URL: "unix:" + socket + "2"}

	testutil.Must(t, os.Remove(index.Name()))
	testutil.Must(t, index.Close())
	if line, err := bufio.NewReader(stdout).ReadString('\n'); !strings.Contains(line, "control unix:") {
		t.Fatalf("the ready line: %q, %v", line, err)
	}
	if st, err := client.Status(t.Context()); err != nil || len(st.Mirrors) != 1 {
		t.Errorf("after the start: %+v, %v", st, err)
	}
}
