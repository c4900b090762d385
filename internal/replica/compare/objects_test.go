package compare_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestWalkAlignsRecordsByOID(t *testing.T) {
	t.Parallel()
	all := replicas(
		newLog(t, put(1, 0, "skipped"), put(2, 1, "both"), put(3, 2, "only a")),
		newLog(t, put(1, 0, "skipped"), put(2, 1, "both"), put(4, 3, "only b")),
	)
	var got [][]storage.TID
	survey := compare.Survey[*replica]{Env: env{}}
	err := survey.Walk(t.Context(), all, 1, func(row compare.Row) error {
		oid, serials := row.OID, make([]storage.TID, len(all))
		for i, r := range row.Objects {
			if r != nil {
				serials[i] = r.TID
			}
		}
		if loaded, err := compare.SerialsAt(t.Context(), all, oid, storage.MaxTID); err != nil || !slices.Equal(loaded, serials) {
			t.Errorf("object %v: SerialsAt returned %v, %v; want %v", oid, loaded, err, serials)
		}
		got = append(got, serials)
		return nil
	})
	if diff := cmp.Diff([][]storage.TID{{tid(2), tid(2)}, {tid(3), 0}, {0, tid(4)}}, got); err != nil || diff != "" {
		t.Errorf("error %v; serials (-want +got):\n%s", err, diff)
	}
}

func TestWalkAbandonsAReplicaThatHangs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := newLog(t, put(1, 0, "first"), put(2, 1, "second"))
		hanging, release := storagetest.Faulty(log.Another("b")), make(chan struct{})
		hanging.Inject(storagetest.Fault{Call: storagetest.CallNext, After: 1, Hook: func() { <-release }})
		visits := 0
		survey := compare.Survey[*replica]{Env: env{}}
		err := survey.Walk(t.Context(), replicas(log, hanging), 0, func(compare.Row) error {
			visits++
			return nil
		})
		if _, abandoned := errors.AsType[*deadline.AbandonedError](err); !abandoned || !compare.Blames(err, "b") {
			t.Errorf("got %v, want an abandoned call of backend b", err)
		}
		close(release)
		synctest.Wait()
		if visits != 1 {
			t.Errorf("%d objects were visited, want only the one before the hang", visits)
		}
	})
}

// zeoLike can parse references and list its records, but cannot determine garbage.
type zeoLike struct {
	storage.Storage
	storage.RecordIterator
	storage.Referrer
}

func TestInUseDistinguishesLossFromGarbage(t *testing.T) {
	t.Parallel()
	live, garbage := put(2, 1, "live"), put(3, 2, "garbage")
	old, root := put(1, 0, "root", 1, 2), put(4, 0, "root", 1) // only the current revision counts
	whole, lacking := newLog(t, old, live, garbage, root), newLog(t, old, root)
	for name, c := range map[string]struct {
		other storage.Storage
		want  []storage.OID
	}{
		"another replica finds the garbage": {whole, []storage.OID{1}},
		"references are followed":           {zeoLike{whole, whole, whole}, []storage.OID{1}},
	} {
		all := replicas(zeoLike{lacking, lacking, lacking}, c.other)
		got, err := compare.InUse(t.Context(), env{}, all[0], all[1:], []storage.OID{1, 2}, tid(4), func(*storage.Record) error { return nil })
		if err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, %v; want %v", name, got, err, c.want)
		}
	}
	all := replicas(struct{ storage.Storage }{lacking}, struct{ storage.Storage }{whole})
	if got, err := compare.InUse(t.Context(), env{}, all[0], all[1:], []storage.OID{1, 2}, tid(3), nil); err != nil || len(got) != 2 {
		t.Errorf("without evidence: got %v, %v; want both objects", got, err)
	}
}

func TestReplicaPackedLaterIsNotEligible(t *testing.T) {
	t.Parallel()
	txns := []txn{put(1, 0, "first"), put(2, 0, "second"), put(3, 0, "third")}
	all := replicas(packed(t, newLog(t, txns...), 2), newLog(t, txns...))
	if got, err := compare.EligibleFinders(t.Context(), all, tid(1), tid(3)); err != nil || !slices.Equal(got, all[1:]) {
		t.Errorf("got %v, %v; want only the unpacked replica", got, err)
	}
	if got, err := compare.EligibleFinders(t.Context(), all[:1], tid(1), tid(3)); err != nil || !slices.Equal(got, all[:1]) {
		t.Errorf("no replica is eligible: got %v, %v; want all of them", got, err)
	}
}

type conclusiveError struct{ error }

func (conclusiveError) Conclusive() {}

func TestTryFindersFailsOverOnlyAfterAFailure(t *testing.T) {
	t.Parallel()
	all := replicas(newLog(t, put(1, 0, "root")), newLog(t, put(1, 0, "root"), put(2, 1, "garbage")))
	for name, c := range map[string]struct {
		first   error // from the largest replica, b
		tried   []string
		success bool
	}{
		"success":    {nil, []string{"b"}, true},
		"failure":    {errors.New("disk error"), []string{"b", "a"}, true},
		"refusal":    {errors.ErrUnsupported, []string{"b"}, false},
		"conclusive": {conclusiveError{errors.New("backends would differ")}, []string{"b"}, false},
	} {
		var tried []string
		err := compare.TryFinders(t.Context(), env{}, all, func(_ context.Context, r *replica) error {
			if tried = append(tried, r.name); len(tried) == 1 {
				return c.first
			}
			return nil
		})
		if !slices.Equal(tried, c.tried) || c.success != (err == nil) || !c.success && !errors.Is(err, c.first) {
			t.Errorf("%s: tried %v and got %v; want to try %v", name, tried, err, c.tried)
		}
	}
}
