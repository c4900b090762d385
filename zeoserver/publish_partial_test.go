package zeoserver_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/readahead"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// hasInvalidation reports whether c has received an invalidation.
func (c *client) hasInvalidation() bool {
	return slices.ContainsFunc(c.async, func(m zeowire.Message) bool { return m.Name == zeowire.InvalidateTransaction })
}

// publishPartly commits through writer, and stops the publication half way, as a preempted goroutine
// would. Until resume is called it has not reached late, which is the last to connect.
func (s *server) publishPartly(t *testing.T, writer *client) (late *client, resume func()) {
	t.Helper()
	early, middle, late := s.connect(t), s.connect(t), s.connect(t)
	writer.stage(1, write{1, 0, "one"})
	writer.must("vote", number(1))
	resume = zeoserver.StallPublication(s.Server, middle.nc.LocalAddr().String())
	t.Cleanup(resume)
	writer.begin("tpc_finish", number(1))
	testutil.Eventually(t, eventTimeout, time.Millisecond, "the publication has begun", func() bool {
		early.must(readahead.Alive) // any reply flushes the invalidations before it
		return early.hasInvalidation()
	})
	return late, resume
}

// A standby acknowledges T1 when its invalidation arrives. A client of the leader then
// syncs, and must not be answered before its own invalidation (rule W4).
func TestServerSyncCoversAnInvalidationThatAnotherConnectionHas(t *testing.T) {
	t.Parallel()
	var confirmations atomic.Int64
	srv := serve(t, zeoserver.Config{Fresh: func(context.Context) error {
		confirmations.Add(1)
		return nil
	}})
	late, resume := srv.publishPartly(t, srv.connect(t))
	before := confirmations.Load()
	ping := late.begin("ping")
	testutil.Eventually(t, eventTimeout, time.Millisecond, "the ping has arrived", func() bool { return confirmations.Load() > before })
	resume()
	if _, e := late.wait(ping); e != nil || !late.hasInvalidation() {
		t.Errorf("the ping was answered (error: %v) before the invalidation", e)
	}
}

// Otherwise the gateway's client could pass the tid to a client that cannot load it yet.
func TestAGatewayIsTheLastToLearnOfItsOwnCommit(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{})
	feed, followed := srv.gateway(t, false, true)
	forwarder, _ := srv.gateway(t, false, false)
	forwarder.must(gatewayproto.MethodJoin, text(followed.Link))
	forwarder.must(gatewayproto.MethodOrigin, gatewayproto.Encode(gatewayproto.Origin{Token: gatewayproto.Slots}))

	late, resume := srv.publishPartly(t, forwarder)
	if feed.must(readahead.Alive); feed.hasInvalidation() {
		t.Error("the gateway can acknowledge a commit that is not yet published to every client")
	}
	resume()
	committed, _ := feed.invalidated()
	if got, serial, _ := late.load(1, committed+1); got != "one" || serial != committed {
		t.Errorf("got %q of %v, want the revision of %v", got, serial, committed)
	}
}
