package remote

import (
	"context"
	"errors"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// dialMemory exports a storage in memory, and returns its server and a leader's client.
func dialMemory(t *testing.T, cfg zeoserver.Config) (*Server, *client) {
	t.Helper()
	e := NewExporter(func(context.Context) (storage.Storage, error) { return memstorage.New("a"), nil })
	srv := NewServer(ServerConfig{Exporter: func(string) *Exporter { return e }, ZEO: cfg})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- srv.Serve(l) }()
	s, err := Dial(t.Context(), DialOptions{Address: l.Addr().String(), Member: "main/a", Host: "one", Term: 1, Confirm: func(context.Context) error { return nil }})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(s.Close(), srv.Close(), <-served, e.Close()); err != nil {
			t.Error(err)
		}
	})
	return srv, s.(*client)
}

// Without rule A7: Two standbys are stopped between a vote and its finish, and the quorum is lost.
func TestShutdownWaitsForReservations(t *testing.T) {
	t.Parallel()
	for _, released := range []bool{true, false} {
		srv, c := dialMemory(t, zeoserver.Config{})
		tid, err := mirrorfixture.Commit(c, 1, "x")
		if err != nil {
			t.Fatal(err)
		}
		plans := []storage.Plan{{OID: 1, Serial: tid, Check: true}, {OID: 1, Serial: tid}, {OID: 9, Check: true}, {OID: 5}, {OID: 1, Serial: tid - 1}}
		r, err := c.Reserve(t.Context(), c, plans, 100)
		if slices.Sort(r.Rejected); err != nil || !slices.Equal(r.Rejected, []storage.OID{1, 9}) || r.Last != tid {
			t.Fatalf("rejected %v after %v, %v", r.Rejected, r.Last, err)
		}
		grace, expire := context.WithCancel(t.Context())
		defer expire()
		done := make(chan error, 1)
		go func() { done <- srv.Shutdown(grace) }()
		for tick := time.Tick(time.Millisecond); !errors.Is(err, errors.ErrUnsupported); <-tick {
			var more storage.Reservation
			if more, err = c.Reserve(t.Context(), c, nil, 100); err == nil {
				more.Release()
			} else if !errors.Is(err, errors.ErrUnsupported) {
				t.Fatal(err)
			}
		}
		if _, err := mirrorfixture.Commit(c, 1, "y"); err != nil {
			t.Errorf("the prepared transaction: %v", err)
		}
		if released {
			r.Release()
		} else {
			expire()
		}
		if err := <-done; !errors.Is(err, grace.Err()) {
			t.Errorf("released %v: Shutdown returned %v", released, err)
		}
	}
}

// While max-message-size is being changed, a host may have a lower limit than its leader.
func TestReserveRefusesWhatTheHostWouldNotReceive(t *testing.T) {
	t.Parallel()
	const limit = 1 << 20
	_, c := dialMemory(t, zeoserver.Config{MaxFrameBytes: limit})
	for oid, size := range []int{limit, limit - 5*storage.RecordOverhead} {
		r, refusal := c.Reserve(t.Context(), c, nil, int64(size+5*storage.RecordOverhead))
		txn, err := c.Begin(t.Context(), storage.Meta{})
		if err != nil || txn.Store(t.Context(), storage.OID(oid), 0, make([]byte, size)) != nil {
			t.Fatal(err)
		}
		_, err = txn.Vote(t.Context())
		err = errors.Join(err, txn.Abort(t.Context()))
		if (refusal == nil) != (err == nil) || errors.Is(refusal, errors.ErrUnsupported) {
			t.Errorf("%d bytes: Reserve returned %v, and the vote %v", size, refusal, err)
		}
		if refusal == nil {
			r.Release()
		}
	}
}
