package restore

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// An idle leader claims to commit until its next health check.
func TestAClusterThatHasJustLostItsDataIsNotTakenForHealthy(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.Must(t, err)
	dir := t.TempDir()
	conf := filepath.Join(dir, "zeoraid.conf")
	const format = "<zeo>\naddress %[1]s/zeo.sock\n</zeo>\n<cluster site>\netcd http://%[2]s\n<host one>\naddress %[2]s\n</host>\n</cluster>\n" +
		"<raidstorage 1>\nstate-dir %[1]s\n<filestorage a>\nhost one\npath %[1]s/a/Data.fs\n</filestorage>\n</raidstorage>\n"
	lock, err := os.Create(filepath.Join(dir, "lock"))
	testutil.Must(t, err)
	defer lock.Close()
	testutil.Must(t, errors.Join(syscall.Flock(int(lock.Fd()), syscall.LOCK_EX), os.WriteFile(conf, fmt.Appendf(nil, format, dir, listener.Addr()), 0o600)))
	cfg, err := config.Load(conf, config.Options{Host: "one"})
	testutil.Must(t, err)

	var surveys atomic.Int32
	describe := func(context.Context) Host {
		record := Record{InSync: []string{"a"}}
		record.Last.TID = 5
		return Host{Quorum: true, Commits: surveys.Add(1) == 1, Records: map[string]Record{"1": record}}
	}
	port := remote.NewServer(remote.ServerConfig{Answer: func(ctx context.Context, _ string) (string, func(net.Conn)) {
		return Question, func(nc net.Conn) { ServeSurvey(ctx, nc, cfg, describe) }
	}})
	var serving sync.WaitGroup
	serving.Go(func() { _ = port.Serve(listener) })
	defer serving.Wait()
	defer port.Close()

	plan := &Plan{Request: Request{Config: cfg}}
	defer plan.Close()
	if err := plan.Make(t.Context()); plan.leader == nil || plan.isHealthy() {
		t.Errorf("the preview finds nothing to restore (error: %v)", err)
	}
}
