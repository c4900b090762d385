package gateway_test

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/gateway"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

func TestAFailoverWhileAClientResolvesAConflictFailsNothing(t *testing.T) {
	t.Parallel()
	s := newSite(t, func(cfg *gateway.Config) { cfg.ZEO.ClientConflictResolution = true })
	c := s.client(s.hosts[1])
	first := s.commit(c, 1, "first")
	second := s.commit(c, 1, "second")
	c.stage("", 1, first, "mine")
	if err := c.vote(); !errors.Is(err, errUnresolved) {
		t.Fatalf("the vote returned %v; want conflicts", err)
	}
	s.failOver(s.hosts[2], nil)
	s.check(c.sync()) // the lost link is closed
	c.store(1, second, "resolved")
	s.check(c.vote())
	_, err := c.finish()
	s.check(err)
	s.wantData(c, 1, "resolved")
}

// stageUpload begins a transaction with one blob.
func (c *client) stageUpload(oid storage.OID, blob string) {
	c.stage("", 1, 0, "plain")
	c.write(zeowire.AsyncCall(zeowire.StoreBlobStart))
	c.write(zeowire.AsyncCall(zeowire.StoreBlobChunk, zeowire.Bytes([]byte(blob))))
	c.write(zeowire.AsyncCall(zeowire.StoreBlobEnd, zeowire.OID(oid), zeowire.TID(0), zeowire.Bytes([]byte("record")), zeowire.Int(1)))
}

func TestAStandbyForwardsAnUploadWithoutASecondTemporaryFile(t *testing.T) {
	t.Parallel()
	s := newSite(t, func(cfg *gateway.Config) { cfg.Client.TempDir = filepath.Join(t.TempDir(), "missing") })
	c := s.client(s.hosts[1])
	c.stageUpload(2, "good")
	s.check(c.vote())
	tid, err := c.finish()
	s.check(err)
	blob, err := s.mirror().OpenBlob(t.Context(), 2, tid)
	s.check(err)
	defer blob.Close()
	if got, err := io.ReadAll(blob); err != nil || string(got) != "good" {
		t.Errorf("the blob reads %q: %v", got, err)
	}
}

// The leader would compute valid sums for the damaged bytes.
func TestAStandbyForwardsNoUploadThatHasDecayed(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	standby := s.hosts[1]
	c := s.client(standby)
	rest := strings.Repeat(" ", 1<<20) // a small blob has no file
	c.stageUpload(2, "good"+rest)
	s.check(c.sync())
	uploads, _ := filepath.Glob(filepath.Join(standby.config.ZEO.TempDir, "zeoserver-blob-*"))
	if len(uploads) != 1 || os.WriteFile(uploads[0], []byte("gXod"+rest), 0o600) != nil {
		t.Fatalf("cannot damage the upload among %q", uploads)
	}
	if err := c.vote(); err == nil || !strings.Contains(err.Error(), "temporary file") {
		t.Fatalf("the vote returned %v", err)
	}
	s.commit(c, 1, "plain")
}

// Host two has a configuration in which the backend of host three is still its own.
func TestABackendWhoseNameHasMovedToAnotherHostIsNotRead(t *testing.T) {
	t.Parallel()
	s := newSite(t, func(cfg *gateway.Config) { cfg.Replicas["1"] = []gateway.Replica{{Name: "three"}} })
	standby := s.hosts[1]
	c := s.client(standby)
	s.commit(c, 1, "first")
	s.awaitLocalReads(c, standby, 1)
	s.check(s.mirror().Disable(t.Context(), standby.name, "test"))
	s.commit(s.client(s.hosts[0]), 1, "second")
	s.wantData(c, 1, "second")
}

func TestABurstOfVotesDoesNotExceedTheHandshakesOfTheLeader(t *testing.T) {
	t.Parallel()
	const votes, handshakes = 24, 8
	var slow atomic.Bool
	var pending, refused atomic.Int32
	proceed := make(chan struct{})
	s := newSite(t, func(cfg *gateway.Config) {
		dial := cfg.Client.Dial
		cfg.Silence = time.Minute
		cfg.Client.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
			if slow.Load() {
				defer pending.Add(-1)
				if pending.Add(1) > handshakes {
					refused.Add(1)
					return nil, errors.New("too many pending handshakes")
				}
				<-proceed
			}
			return dial(ctx, network, address)
		}
	})
	slow.Store(true)
	var clients []*client
	for i := range votes {
		c := s.client(s.hosts[1])
		c.stage("", storage.OID(i), 0, "data")
		c.sendVote()
		c.sendFinish()
		clients = append(clients, c)
	}
	close(proceed)
	for _, c := range clients {
		_, err := c.receive()
		s.check(err)
		_, err = c.finished()
		s.check(err)
	}
	if n := refused.Load(); n > 0 {
		t.Errorf("the leader has refused %d connections", n)
	}
}

// gracePeriod reports when a step-down begins to wait.
type gracePeriod struct {
	context.Context
	begun func()
}

func (g gracePeriod) Deadline() (time.Time, bool) {
	g.begun()
	return g.Context.Deadline()
}

// startDrain calls stepDown, and returns when the leader has begun to drain. The channel receives the result.
func startDrain(grace context.Context, stepDown func(context.Context) error) <-chan error {
	begun, result := make(chan struct{}), make(chan error, 1)
	go func() { result <- stepDown(gracePeriod{grace, sync.OnceFunc(func() { close(begun) })}) }()
	<-begun
	return result
}

func (s *site) startSwitchover(grace context.Context, next *host) <-chan error {
	return startDrain(grace, func(grace context.Context) error { return s.switchOver(grace, next) })
}

func TestAHungClientDoesNotFailFinishesInAnotherStorageAtASwitchover(t *testing.T) {
	t.Parallel()
	s := newSite(t, func(cfg *gateway.Config) { cfg.Storages = []string{"1", "2"} })
	hung, c := s.client(s.hosts[0]), s.clientOf(s.hosts[0], "2")
	s.voted(hung, 1, "hung")
	c.stage("", 1, 0, "late")
	grace, cancel := context.WithCancel(t.Context())
	defer cancel()
	switched := s.startSwitchover(grace, s.hosts[1])
	s.check(c.vote()) // it might belong to the hung transaction
	cancel()
	_, err := hung.receive()
	s.wantDisconnected(err)
	_, err = c.finish()
	s.check(err)
	if <-switched == nil {
		t.Error("the step-down reports no aborted transaction")
	}
}
