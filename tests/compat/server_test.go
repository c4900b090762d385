//go:build long || interop

package compat

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// TestServerWithBackup checks the routes, exit statuses and metrics that need a ZEO server with
// clients, or a backup.
func TestServerWithBackup(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	client := connect(t, s.dir+"/zeo", "app")
	const folder = "\x80\x03cx\nY\n.\x80\x03N."
	first := storagetest.Commit(t, client, map[raidstorage.OID]string{0: storagetest.Pickled("root", 1), 1: folder})
	second := storagetest.Commit(t, client, map[raidstorage.OID]string{0: storagetest.Pickled("empty root")})
	eventually(t, "a verified backup of both transactions", func() bool {
		var status struct {
			Mirrors []struct{ Backups []map[string]any }
		}
		testutil.Must(t, json.Unmarshal([]byte(s.request("GET /status", "")), &status))
		backup := status.Mirrors[0].Backups[0]
		return backup["restorable_through"] == second.String() && backup["verified"] != nil
	})
	keep(t, "server-metrics", only(`^zeoraid_(backup|zeo)_`, metrics(t, s.request("GET /metrics", ""))))

	keep(t, "checked-metrics", only(`^zeoraid_backend_check`, metrics(t, s.request("GET /metrics", ""))))

	for _, r := range []struct{ route, body, want string }{
		{"GET /servingz", "", "ok"},
		{"GET /identity", "", s.dir + "/a/Data.fs"},
		{"GET /clients?mirror=main", "", `"app"`},
		{"GET /conflicts?mirror=main&limit=5", "", `"main"`},
		{"GET /mirrors/main/transactions?user=&grep=&limit=1&since=" + first.String() + "&until=" + first.String(), "", first.String()},
		{"POST /mirrors/main/usage", fmt.Sprintf(`{"days": 1, "since": "%v", "no_blobs": true}`, first), "x.Y"},
		{"GET /mirrors/main/usage", "", "x.Y"},
		{"POST /mirrors/main/path", `{"oid": "01"}`, "x.Y"},
		{"POST /mirrors/main/rewind", fmt.Sprintf(`{"through": "%v", "dry_run": true, "allow_missing_blobs": true}`, first), first.String()},
		{"POST /disconnect", `{"client": "` + s.clientID("app") + `"}`, `"app"`},
	} {
		if got := s.request(r.route, r.body); !strings.Contains(got, r.want) {
			t.Errorf("%s %s: the response lacks %s:\n%s", r.route, r.body, r.want, got)
		}
	}

	connect(t, s.dir+"/zeo", "other")
	writeListing(t, s.dir+"/invalid.conf", []string{"<zeo>", "no-such-key 1", "</zeo>"})
	const create = "init -config DIR/new.conf -listen 127.0.0.1:9100 -admin DIR/new.admin DIR/new1 DIR/new2"
	run := program(t, build(t))
	expand := strings.NewReplacer("ADMIN", "-admin "+s.dir+"/admin", "ABSENT", "-admin "+s.dir+"/absent", "DIR", s.dir,
		"FIRST", first.String(), "SECOND", second.String(), "CLIENT", s.clientID("other"))
	for _, c := range []struct {
		args string
		want int
	}{
		{create, 0}, {create, 2}, {"init", 3},
		{"check -config DIR/zeo.conf", 0}, {"check -config DIR/invalid.conf", 2}, {"check -config DIR/none.conf", 3},
		{"clients ADMIN", 0}, {"clients ABSENT", 3}, {"conflicts -v ADMIN", 0}, {"conflicts ABSENT", 3},
		{"disconnect CLIENT ADMIN", 0}, {"disconnect no-such-client ADMIN", 3},
		{"usage ADMIN", 0}, {"usage -oid 0x01 ADMIN", 0}, {"usage DIR/a/Data.fs", 0}, {"usage ABSENT", 3},
		{"log DIR/a/Data.fs", 0}, {"log DIR/zeo -storage main -grep nothing", 0}, {"log DIR/archive -unlinked SECOND", 0}, {"log DIR/none.fs", 3},
		{"export DIR/archive -oid 0x01 -before SECOND -o DIR/1.zexp", 0}, {"export DIR/archive -oid 0x01 -before SECOND -o DIR/1.zexp", 3},
		{"undelete DIR/archive -oid 0x01 -before SECOND -dest DIR/zeo -storage main -yes", 0}, {"undelete DIR/archive", 3},
		{"rewind -to FIRST ADMIN", 0}, {"rewind -to FIRST -yes ADMIN", 0}, {"rewind ADMIN", 3},
		{"copy DIR/a/Data.fs DIR/copy.fs", 0}, {"copy DIR/none.fs DIR/none2.fs", 3},
		{"restore DIR/archive DIR/restored.fs -at FIRST", 0}, {"restore DIR/none DIR/none.fs", 3},
		{"restore DIR/archive DIR/bare.fs -blob-dir DIR/bare -no-blobs", 0}, {"copy DIR/a/Data.fs DIR/bare2.fs -no-blobs", 3},
		{"init -config DIR/cluster.conf -hosts one=127.0.0.1,two=127.0.0.2 -witness three=127.0.0.3 DIR/cluster", 0},
		{"certificate -config DIR/cluster.conf DIR/app", 0}, {"certificate -config DIR/cluster.conf DIR/app", 2},
		{"certificate -config DIR/zeo.conf DIR/other", 2}, {"certificate", 3},
		{"certificate -config DIR/cluster.conf -read-only -storage 1 DIR/report", 0}, {"certificate -config DIR/cluster.conf -storage none DIR/none", 2},
		{"restore -config DIR/zeo.conf", 0}, {"restore -config DIR/zeo.conf -mirror main -from main/local -at FIRST", 0},
		{"restore -config DIR/zeo.conf -mirror none", 3}, {"restore -config DIR/none.conf", 3}, {"restore DIR/archive DIR/none.fs -yes", 3},
		{"restore -config DIR/zeo.conf -keep-all", 0},
		{"clients -config DIR/zeo.conf", 0}, {"clients -config DIR/none.conf", 3},
		{"fs rechecksum DIR/copy.fs DIR/fresh.fs", 0}, {"fs rechecksum DIR/copy.fs DIR/fresh.fs", 3},
		{"backup", 3}, {"backup init DIR/empty", 0}, {"backup init DIR/a", 2}, {"backup init", 3},
		{"backup status ADMIN", 0}, {"backup status DIR/archive", 0}, {"backup status DIR/empty", 1}, {"backup status DIR/none", 2}, {"backup status ABSENT", 3},
		{"backup verify -config DIR/zeo.conf local", 0}, {"backup verify DIR/none", 2}, {"backup verify", 3},
		{"backup expire DIR/archive -retention 1h -dry-run", 0}, {"backup expire DIR/none -retention 1h", 2},
		{"backup adopt DIR/empty -yes", 0}, {"backup adopt DIR/none -yes", 2},
		{"show DIR/zeo -storage main", 0}, {"show DIR/archive 0x01 -before SECOND -scratch-dir DIR", 0}, {"show", 3},
		{"forget none -yes ADMIN", 3}, {"forget none -yes ABSENT", 3}, {"status -config DIR/new.conf ADMIN", 3},
		{"proxy -h", 0}, {"proxy", 3}, {"switchover ABSENT", 3},
	} {
		if got, out := run(strings.Fields(expand.Replace(c.args))...); got != c.want {
			t.Errorf("zeoraid %s: status %d, want %d\n%s", c.args, got, c.want, out)
		}
	}
}

// testServer is a zeoraid process that runs in dir, with the file zeo.conf and the Unix sockets zeo and admin.
type testServer struct {
	t    *testing.T
	dir  string
	http http.Client

	cmd *exec.Cmd
	log *bytes.Buffer // complete once cmd has exited
}

// newServer returns a server whose directory is empty.
func newServer(t *testing.T) *testServer {
	s := &testServer{t: t, dir: testutil.ShortDir(t)}
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", s.dir+"/admin")
	}
	s.http.Transport = &http.Transport{DialContext: dial, DisableKeepAlives: true}
	return s
}

// startServer serves the mirror main, with the backup local, until the test ends.
func startServer(t *testing.T) *testServer {
	t.Helper()
	s := newServer(t)
	conf := []string{"<raidstorage main>", "free-space-warning off", "<backup local>", "url " + s.dir + "/archive", "interval 10ms", "</backup>"}
	for _, name := range []string{"a", "b"} {
		testutil.Must(t, os.Mkdir(filepath.Join(s.dir, name), 0o700))
		conf = append(conf, "<filestorage "+name+">", "path "+filepath.Join(s.dir, name, "Data.fs"), "</filestorage>")
	}
	s.configure(append(conf, "</raidstorage>"))
	mustRun(t, "backup", "init", s.dir+"/archive")
	s.start()
	return s
}

// configure writes zeo.conf with the given storages.
func (s *testServer) configure(storages []string) {
	sockets := []string{"<zeo>", "address " + s.dir + "/zeo", "</zeo>", "<admin>", "address " + s.dir + "/admin", "</admin>"}
	writeListing(s.t, s.dir+"/zeo.conf", append(sockets, storages...))
}

// start runs the server until it is stopped or the test ends.
func (s *testServer) start() {
	s.t.Helper()
	s.startProgram(build(s.t))
}

// startProgram is start for the zeoraid at path.
func (s *testServer) startProgram(path string) {
	t := s.t
	t.Helper()
	cmd, log := exec.CommandContext(t.Context(), path, "serve", "-config", ownConf), new(bytes.Buffer)
	cmd.Dir, cmd.Stdout, cmd.Stderr = s.dir, log, log
	testutil.Must(t, cmd.Start())
	s.cmd, s.log = cmd, log
	t.Cleanup(func() {
		_ = cmd.Wait() // the context has killed it
		if t.Failed() {
			t.Logf("the server's log:\n%s", log)
		}
	})
	eventually(t, "the server", func() bool {
		response, err := s.http.Get("http://localhost/readyz")
		return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
	})
}

// stop shuts the server down.
func (s *testServer) stop() {
	s.t.Helper()
	defer time.AfterFunc(time.Minute, func() { _ = s.cmd.Process.Kill() }).Stop()
	testutil.Must(s.t, errors.Join(s.cmd.Process.Signal(syscall.SIGTERM), s.cmd.Wait()))
}

// request returns the response to a request that must succeed.
func (s *testServer) request(route, body string) string {
	s.t.Helper()
	method, path, _ := strings.Cut(route, " ")
	r, err := http.NewRequestWithContext(s.t.Context(), method, "http://localhost"+path, strings.NewReader(body))
	testutil.Must(s.t, err)
	r.Header.Set("Content-Type", "application/json")
	response, err := s.http.Do(r)
	testutil.Must(s.t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err == nil && method == "POST" {
		err = checkSucceeded(string(text))
	}
	if err != nil || response.StatusCode != http.StatusOK {
		s.t.Errorf("%s %s: status %d, %v\n%s", route, body, response.StatusCode, err, text)
	}
	return string(text)
}

// clientID returns the ID of the ZEO client with a label.
func (s *testServer) clientID(label string) (id string) {
	s.t.Helper()
	eventually(s.t, "the client "+label, func() bool {
		var list struct {
			Clients []struct{ ID, Label string }
		}
		testutil.Must(s.t, json.Unmarshal([]byte(s.request("GET /clients", "")), &list))
		for _, c := range list.Clients {
			if c.Label == label {
				id = c.ID
			}
		}
		return id != ""
	})
	return id
}
