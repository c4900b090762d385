//go:build long && unix

package pausetimer_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

const (
	childEnv = "RAIDSTORAGE_PAUSED_CHILD"
	timeout  = 4 * time.Second
)

// TestPausedProcessKeepsItsBackends stops a child process for longer than all timeouts while
// its mirrors wait for backends. The backends answer right after the pause.
func TestPausedProcessKeepsItsBackends(t *testing.T) {
	if os.Getenv(childEnv) != "" {
		runMirrors(t)
		return
	}
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=3m")
	child.Env, child.Stderr = append(os.Environ(), childEnv+"=1"), os.Stderr
	resumed, err := child.StdinPipe()
	testutil.Must(t, err)
	pipe, err := child.StdoutPipe()
	testutil.Must(t, err)
	testutil.Must(t, child.Start())
	out := bufio.NewReader(pipe)
	first, _ := out.ReadString('\n')
	if first == "waiting\n" {
		testutil.Must(t, child.Process.Signal(syscall.SIGSTOP))
		<-time.After(timeout + timeout/8) // the pause itself
		testutil.Must(t, child.Process.Signal(syscall.SIGCONT))
		<-time.After(200 * time.Millisecond) // overdue timers get to fire before the answers
	}
	resumed.Close()
	rest, _ := io.ReadAll(out)
	if err := child.Wait(); err != nil {
		t.Errorf("%v\n%s%s", err, first, rest)
	}
}

func runMirrors(t *testing.T) {
	var waiting, ended sync.WaitGroup
	start, resumed := make(chan struct{}), make(chan struct{})
	for _, remote := range []bool{false, true} {
		for _, call := range []storagetest.Call{storagetest.CallVote, storagetest.CallFinish, storagetest.CallLoad} {
			m, disks := startMirror(t, remote)
			waiting.Add(1)
			arrived := sync.OnceFunc(waiting.Done)
			if call != storagetest.CallLoad { // a read may go to either backend
				disks = disks[1:]
			}
			for _, disk := range disks {
				disk.Inject(storagetest.Fault{Call: call, Kind: storagetest.Observe, Hook: func() { arrived(); <-resumed }})
			}
			ended.Go(func() {
				<-start
				_, err := mirrorfixture.Commit(m, 1, "across the pause") // loads the object first
				for _, b := range m.Status().Backends {
					if err != nil || b.State != raidstorage.StateInSync || b.Counters.Faults+b.Counters.LoadErrors > 0 {
						t.Errorf("pause in %s, remote %v: commit: %v; backend %s is %v (%s), %+v", call, remote, err, b.Name, b.State, b.Reason, b.Counters)
					}
				}
			})
		}
	}
	close(start)
	waiting.Wait()
	fmt.Println("waiting")
	_, _ = io.Copy(io.Discard, os.Stdin)
	close(resumed)
	ended.Wait()
}

// startMirror starts a mirror of two backends, behind ZEO servers if remote is set.
func startMirror(t *testing.T, remote bool) (*raidstorage.Mirror, []*storagetest.FaultyStorage) {
	quiet := slog.New(slog.DiscardHandler)
	cfg := raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, AutoRecover: raidstorage.AutoRecoverOff, Logger: quiet,
		Timeouts: raidstorage.Timeouts{Vote: timeout, Finish: timeout, Read: timeout}}
	var disks []*storagetest.FaultyStorage
	for i := range 2 {
		disk := storagetest.Faulty(memstorage.New(mirrorfixture.Name(i)))
		disks = append(disks, disk)
		open := func(context.Context) (raidstorage.Storage, error) { return disk, nil }
		if remote {
			server, err := zeoserver.New(zeoserver.Config{Storages: map[string]raidstorage.Storage{"1": disk}, Logger: quiet})
			testutil.Must(t, err)
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			testutil.Must(t, err)
			var serving sync.WaitGroup
			serving.Go(func() { _ = server.Serve(listener) })
			t.Cleanup(func() { server.Close(); serving.Wait() })
			open = func(ctx context.Context) (raidstorage.Storage, error) {
				return zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{listener.Addr().String()}, CallTimeout: timeout, Logger: quiet})
			}
		}
		cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: mirrorfixture.Name(i), Open: open})
	}
	m, err := raidstorage.Open(t.Context(), cfg)
	testutil.Must(t, err)
	t.Cleanup(func() { m.Close() })
	_, err = mirrorfixture.Commit(m, 1, "before the pause")
	testutil.Must(t, err)
	return m, disks
}
