package running_test

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// openOther opens the mirror "other" apart from the served one. join adds it.
func (r *restarts) openOther() (apart *running.Opened, join func(context.Context) error) {
	logger := slog.New(slog.DiscardHandler)
	c := siblingSections(r.T, r.dir, r.packed, durableMirror("other"))
	apart, err := r.Opened.OpenApart(r.Context(), c, nil, logger, opening.Start{})
	r.must(err)
	return apart, func(ctx context.Context) error { return r.Opened.Join(ctx, apart, c, logger) }
}

func TestPacksRespectTheReferencesOfAnAddedMirror(t *testing.T) {
	r := newRestarts(t, durableMirror("packed"))
	_, join := r.openOther()
	_, err := siblings.Of(r.Mirrors["packed"]).AnyReferrer(t.Context()) // it does not wait, and finds the mirror alone
	r.must(err)
	r.must(join(t.Context()))
	if !siblings.Of(r.Mirrors["packed"]).Any() {
		t.Error("a pack that begins now would ignore the added mirror")
	}
	r.put("other", records{0: referenceToOne})
	r.wantPack(true, false)
}

// Without rule O23: A database returns with an interrupted pack, which removes what the others refer to.
func TestPackOfAMirrorThatIsBeingAddedWaitsForTheOthers(t *testing.T) {
	r := newRestarts(t, durableMirror("packed"))
	apart, join := r.openOther()
	others := siblings.Of(apart.Storages["other"])
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	if _, err := others.AnyReferrer(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("the search has not waited: %v", err)
	}
	r.must(join(t.Context()))
	_, err := others.AnyReferrer(t.Context())
	r.must(err)
}

func TestMirrorThatCannotJoinNamesTheStorageWithTheStuckVote(t *testing.T) {
	r := newRestarts(t, durableMirror("packed"))
	_, join := r.openOther()
	txn, err := r.Mirrors["packed"].Begin(t.Context(), storage.Meta{})
	r.must(err)
	_, err = txn.Vote(t.Context())
	r.must(err)
	defer txn.Abort(t.Context())
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	err = join(ctx)
	if cause, ok := errors.AsType[*running.StorageError](err); !ok || cause.Name != "packed" {
		t.Errorf("got %v, want an error of storage packed", err)
	}
}

// A restore would otherwise take the first mirror to end before a commit that was being written.
func TestSecondMirrorJoinsOnlyBetweenTheCommitsOfTheFirst(t *testing.T) {
	r := newRestarts(t, durableMirror("packed"))
	_, join := r.openOther()
	txn, err := r.Mirrors["packed"].Begin(t.Context(), storage.Meta{})
	r.must(err)
	r.must(txn.Store(t.Context(), 7, 0, []byte(storagetest.Pickled(""))))
	_, err = txn.Vote(t.Context())
	r.must(err)
	var finishing atomic.Bool
	finished := make(chan storage.TID, 1)
	time.AfterFunc(50*time.Millisecond, func() { // a slow client
		finishing.Store(true)
		tid, _ := txn.Finish(t.Context())
		finished <- tid
	})
	r.must(join(t.Context()))
	if !finishing.Load() {
		t.Error("the tracker has started during a commit")
	}
	if want, got := <-finished, points.Of(r.Mirrors["packed"]).Halt(false).Last; got != want {
		t.Errorf("the mirror is taken to end at %v, want %v", got, want)
	}
}
