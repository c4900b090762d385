package zeoserver_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func (s *server) connectAs(t *testing.T, label string) *client {
	c := s.connect(t)
	c.must("set_client_label", text(label))
	return c
}

// clientRows returns the label, state, time in that state and blocked votes of each client.
func (s *server) clientRows() (rows []string) {
	synctest.Wait()
	for _, c := range s.Clients() {
		row := fmt.Sprintf("%s %s", c.Label, c.State)
		if !c.Since.IsZero() {
			row += fmt.Sprintf(" %v, blocks %d", time.Since(c.Since), c.Blocking)
		}
		rows = append(rows, row)
	}
	return rows
}

func TestTheBlockingClientIsListedFirstAndCanBeDisconnected(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		srv := serveOnPipes(t, zeoserver.Config{})
		srv.dial(t, zeowire.Pickle) // not registered, so not listed
		quiet, busy, waiter, hung := srv.connectAs(t, "quiet"), srv.connectAs(t, "busy"), srv.connectAs(t, "waiter"), srv.connectAs(t, "hung")
		first := busy.commit(write{1, 0, "one"})
		hung.stage(1, write{1, first, "hung"})
		hung.must("vote", number(1))
		time.Sleep(2 * time.Second)
		waiter.stage(1, write{1, first, "waiter"})
		vote := waiter.begin("vote", number(1))
		time.Sleep(time.Second)
		want := []string{"hung voted 3s, blocks 1", "waiter waiting 1s, blocks 0", "busy idle", "quiet idle"}
		if diff := cmp.Diff(srv.clientRows(), want); diff != "" {
			t.Fatalf("clients (-got +want):\n%s", diff)
		}
		blocker := srv.Clients()[0]
		if blocker.Description != "description" || blocker.User != "user" || blocker.Address != hung.nc.LocalAddr().String() {
			t.Errorf("the blocker is %+v", blocker)
		}

		if _, err := srv.Disconnect(t.Context(), blocker.ID); err != nil {
			t.Fatal(err)
		}
		if _, e := waiter.wait(vote); e != nil {
			t.Fatal(e)
		}
		waiter.must("tpc_finish", number(1))
		if got, _, _ := quiet.load(1, storage.MaxTID); got != "waiter" {
			t.Errorf("the object is %q", got)
		}
		srv.connectAs(t, "hung")
		if _, err := srv.Disconnect(t.Context(), blocker.ID); !errors.Is(err, zeoserver.ErrNoSuchClient) || len(srv.Clients()) != 4 {
			t.Errorf("a stale id: %v, %d clients", err, len(srv.Clients()))
		}
		srv.logged(t, "disconnected by an operator")
	})
}

func TestAFinishingClientGetsItsResultBeforeItIsDisconnected(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newStall()
		srv := serveOnPipes(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": store}})
		g := newGate(t)
		hook := func(storage.TID) { g.pass() }
		store.finished.Store(&hook)
		c := srv.connect(t)
		c.stage(1, write{1, 0, "one"})
		c.must("vote", number(1))
		finish := c.begin("tpc_finish", number(1))
		<-g.arrived
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		if was, err := srv.Disconnect(ctx, srv.Clients()[0].ID); !errors.Is(err, context.DeadlineExceeded) || was.State != zeoserver.ClientFinishing {
			t.Errorf("%v, %+v", err, was)
		}
		g.release()
		if v, e := c.wait(finish); e != nil || v.Equal(zeowire.None()) {
			t.Errorf("tpc_finish: %v, %v", v, e)
		}
		c.closed()
	})
}

func TestRatesCoverTheLastMinute(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		srv := serveOnPipes(t, zeoserver.Config{})
		c := srv.connect(t)
		c.nc.SetDeadline(time.Time{})
		time.Sleep(time.Hour)
		for i := range uint64(70) {
			c.commit(write{i, 0, "x"})
			for range 3 {
				c.load(i, storage.MaxTID)
			}
			time.Sleep(time.Second)
		}
		got := srv.Clients()[0]
		if got.Commits != 70 || got.Loads != 210 || fmt.Sprintf("%.0f %.0f", got.CommitRate, got.LoadRate) != "1 3" {
			t.Errorf("under load: %+v", got)
		}
		time.Sleep(70 * time.Second)
		if got := srv.Clients()[0]; got.CommitRate != 0 || got.LoadRate != 0 {
			t.Errorf("idle: %+v", got)
		}
	})
}

// describedAs begins transaction txn with a description, and stores writes.
func (c *client) describedAs(txn int64, description string, writes ...write) {
	c.queue("tpc_begin", number(txn), data("user"), data(description), zeowire.Dict(), zeowire.None(), text(" "))
	for _, w := range writes {
		c.queue("storea", oid(w.oid), tid(w.serial), data(w.data), number(txn))
	}
}

func TestConflictsAreCountedByObjectAndOutcome(t *testing.T) {
	t.Parallel()
	const counter = "\x80\x03cshop\nCounter\nq\x00.\x80\x03K\x01."
	const other = "\x80\x03cshop\nQueue\nq\x00.\x80\x03K\x01."
	for _, clientResolves := range []bool{false, true} {
		srv := serve(t, zeoserver.Config{ClientConflictResolution: clientResolves})
		c := srv.connectAs(t, "instance1")
		first := c.commit(write{1, 0, setOf(5)}, write{2, 0, counter}, write{3, 0, counter}, write{4, 0, counter})
		c.describedAs(1, "/winner", write{1, first, setOf(5, 7)}, write{2, first, counter}, write{3, first, other}, write{4, first, counter})
		c.must("vote", number(1))
		second, _ := c.must("tpc_finish", number(1)).TID()

		c.describedAs(2, "/merged", write{1, first, setOf(1, 5)})
		c.must("vote", number(2))
		c.must("tpc_finish", number(2))
		c.describedAs(3, "/reader")
		c.queue("checkCurrentSerialInTransaction", oid(2), tid(first), number(3))
		c.call("vote", number(3))
		c.must("tpc_abort", number(3))
		want := map[storage.OID]zeoserver.ConflictCounts{1: {Merged: 1}, 2: {Read: 1, Failed: 3}, 4: {Failed: 3}}
		for txn := range int64(3) {
			writes := []write{{1, first, setOf(2, 5)}, {2, first, counter}, {4, first, counter}}
			if clientResolves {
				writes = append([]write{{3, first, other}}, writes...)
			}
			c.describedAs(10+txn, "/loser"+strings.Repeat("ä", 1000), writes...)
			c.call("vote", number(10+txn))
			if clientResolves {
				c.queue("storea", oid(3), tid(second), data(other), number(10+txn))
			}
			c.must("tpc_abort", number(10+txn))
		}
		c.commit(write{5, 0, "x"})

		var report zeoserver.Conflicts
		srv.until(t, "all failures", func(zeoserver.Status) bool {
			report = srv.Conflicts(t.Context(), "1", 10)
			return report.Total.Failed == 3
		})
		if diff := cmp.Diff(countsOf(report), want); diff != "" {
			t.Fatalf("client resolves: %v (-got +want):\n%s", clientResolves, diff)
		}
		hot := report.Objects[0]
		if hot.Class != "shop.Counter" || len(hot.Examples) != 2 || hot.Examples[1].Description != "/reader" {
			t.Fatalf("the hottest object is %+v", hot)
		}
		if e := hot.Examples[0]; !strings.HasPrefix(e.Description, "/loserä") || len(e.Description) > 400 || e.Client != "instance1" ||
			e.OtherTID != second || e.OtherDescription != "/winner" {
			t.Errorf("its latest conflict is %+v", e)
		}
	}
}
