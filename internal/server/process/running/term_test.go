package running_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
)

// slowTerm simulates slow mirror directories. It delays Register, which is called together with the
// directory checks.
type slowTerm struct {
	running.Term
	answers time.Duration
	told    error
}

func (s *slowTerm) Register(string) raidstorage.Register {
	time.Sleep(s.answers)
	return new(raidstorage.MemoryRegister)
}

func (s *slowTerm) Notice(err error) error {
	s.told = err
	return err
}

func TestHostWithAHungDiskYieldsTheLeaderLock(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		c := &config.Config{Cluster: &config.Cluster{Self: "one"}, Storages: []config.Storage{{Name: "main", Kind: &config.Mirror{StateDir: dir}}}}
		for _, answers := range []time.Duration{time.Second, time.Hour} {
			term := &slowTerm{answers: answers}
			if _, err := running.OpenTerm(t.Context(), c, term, nil, slog.New(slog.DiscardHandler), opening.Start{}); err == nil {
				t.Error("a mirror without members was opened")
			}
			time.Sleep(time.Minute)
			synctest.Wait()
			stalled, ok := errors.AsType[*cluster.StalledError](term.told)
			if ok != (answers == time.Hour) || ok && !strings.Contains(stalled.Reason, dir) {
				t.Errorf("the disk answers after %v: %v", answers, term.told)
			}
		}
	})
}

// oneTerm is a term without a cluster. sent is the epoch of the record's last update.
type oneTerm struct {
	register raidstorage.MemoryRegister
	sent     uint64
}

func (*oneTerm) Number() uint64                         { return 1 }
func (o *oneTerm) Register(string) raidstorage.Register { return &o.register }
func (*oneTerm) Confirm(context.Context) error          { return nil }
func (*oneTerm) Notice(err error) error                 { return err }
func (o *oneTerm) Sent(string) uint64                   { return o.sent }

// Backends can confirm a term, but not while the in-sync set is in doubt (rule H9).
//
// Without rule H9: All backends but one confirm the term. The next leader has only that one, and
// has acknowledged further commits on it.
func TestBackendsCannotConfirmATermWhileMembershipIsInDoubt(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	c := hosted(t, dir, file(dir, "a", "host one\n")+file(dir, "b", "host one\n"))
	exporters, err := running.Export(t.Context(), c, c.StorageNames(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		for _, l := range exporters {
			if err := l.Close(); err != nil {
				t.Error(err)
			}
		}
	}()
	term := new(oneTerm)
	o, err := running.OpenTerm(t.Context(), c, term, exporters, slog.New(slog.DiscardHandler), opening.Start{})
	if err != nil {
		t.Fatal(err)
	}
	defer o.Close()
	term.sent = o.Mirrors["main"].Status().Membership.Epoch
	if err := o.MirrorStands(t.Context(), "main"); err != nil {
		t.Errorf("Stands returned %v, although all backends confirm the term", err)
	}
	term.sent++ // an update whose reply was lost
	if o.MirrorStands(t.Context(), "main") == nil {
		t.Error("Stands succeeded, although another backend may be in sync")
	}
	term.sent--
	if _, err := exporters["main/a"].Export(t.Context(), 2); err != nil {
		t.Fatal(err)
	}
	if o.MirrorStands(t.Context(), "main") == nil {
		t.Error("Stands succeeded, although a backend was exported to a later term")
	}
}
