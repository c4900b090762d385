package compare_test

import (
	"encoding/hex"
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Membership records hold digests that were computed by earlier releases.
func TestDigestIsStable(t *testing.T) {
	t.Parallel()
	const want = "21493eed00b61eaf486b56292f542cc812fed372b2096c54fc22531f2b6bdd0a"
	records := []storage.Record{{OID: 3, Data: []byte("replaced")}, {OID: 3, Data: []byte("data")}, {OID: 2}, {OID: 1, Data: []byte{}}}
	txn := &storage.Transaction{
		Meta: storage.Meta{TID: 7, User: []byte("user"), Description: []byte("description"), Extension: []byte("ignored"), Status: storage.StatusPacked},
		Records: func(yield func(storage.Record, error) bool) {
			for _, r := range records {
				if !yield(r, nil) {
					return
				}
			}
		},
	}
	sum, err := compare.Summarize(t.Context(), txn)
	if got := hex.EncodeToString(sum.Digest[:]); err != nil || got != want {
		t.Errorf("got digest %s, %v; want %s", got, err, want)
	}
	anonymous, _ := compare.Summarize(t.Context(), &storage.Transaction{Meta: storage.Meta{TID: 7}, Records: txn.Records})
	f, err := compare.FingerprintOf(t.Context(), txn)
	if diff := cmp.Diff(&compare.Fingerprint{Digest: sum.Digest, Anonymous: anonymous.Digest, OIDs: []storage.OID{1, 2, 3}}, f); err != nil || diff != "" {
		t.Errorf("fingerprint: %v (-want +got):\n%s", err, diff)
	}
}

func TestLastCommon(t *testing.T) {
	t.Parallel()
	t1, t2, t3, t4 := put(1, 0, "first"), put(2, 0, "second"), put(3, 0, "third"), put(4, 0, "fourth")
	for name, c := range map[string]struct {
		target, source         []txn
		targetPack, sourcePack int
		through, known         int // 0 means no limit
		full                   bool
		want                   compare.Fork
	}{
		"equal": {target: []txn{t1, t2}, source: []txn{t1, t2},
			want: compare.Fork{Last: tid(2), Shared: tid(2), End: tid(2)}},
		"empty target": {source: []txn{t1},
			want: compare.Fork{First: tid(1), Empty: true}},
		"target is behind": {target: []txn{t1}, source: []txn{t1, t2, t3},
			want: compare.Fork{Last: tid(1), Shared: tid(1), First: tid(2), End: tid(1)}},
		"same tid with different content": {target: []txn{t1, put(2, 0, "other"), t4}, source: []txn{t1, t2, t3},
			want: compare.Fork{Last: tid(1), Shared: tid(1), First: tid(2), Extra: 2, End: tid(4)}},
		"unacknowledged source transaction": {target: []txn{t1, t2}, source: []txn{t1, t2}, through: 1,
			want: compare.Fork{Last: tid(1), Shared: tid(1), First: tid(2), Extra: 1, End: tid(2)}},
		"old difference is assumed equal": {target: []txn{t1, put(2, 0, "other"), t3}, source: []txn{t1, t2, t3},
			want: compare.Fork{Last: tid(3), Shared: tid(3), End: tid(3)}},
		"old difference in a full comparison": {target: []txn{t1, put(2, 0, "other"), t3}, source: []txn{t1, t2, t3}, full: true,
			want: compare.Fork{Last: tid(1), Shared: tid(1), First: tid(2), Extra: 2, End: tid(3)}},
		"packed target": {target: []txn{t1, t2, t3}, source: []txn{t1, t2, t3}, targetPack: 2, full: true,
			want: compare.Fork{Last: tid(3), Shared: tid(3), End: tid(3), TargetHorizon: tid(2)}},
		"source packed past the target": {target: []txn{t1, t2}, source: []txn{t1, t2, t3, t4}, sourcePack: 3,
			want: compare.Fork{Last: tid(2), First: tid(3), End: tid(2), SourceHorizon: tid(3)}},
		"foreign transaction is not blamed on a pack": {target: []txn{t1, t2}, source: []txn{t1, t3, t4}, sourcePack: 3, known: 1,
			want: compare.Fork{Last: tid(1), First: tid(2), Extra: 1, End: tid(2), SourceHorizon: tid(3)}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			limit := func(n int) storage.TID {
				if n == 0 {
					return storage.MaxTID
				}
				return tid(n)
			}
			target, source := packed(t, newLog(t, c.target...), c.targetPack), packed(t, newLog(t, c.source...), c.sourcePack)
			got, err := compare.LastCommonKnown(t.Context(), target, source, limit(c.through), limit(c.known), c.full)
			if diff := cmp.Diff(c.want, got); err != nil || diff != "" {
				t.Errorf("error %v; fork (-want +got):\n%s", err, diff)
			}
		})
	}
}

func TestOnlyAFullComparisonReadsBlobs(t *testing.T) {
	t.Parallel()
	log := newLog(t, put(1, 0, "root"))
	equal := compare.Fork{Last: tid(1), Shared: tid(1), End: tid(1)}
	lost := equal
	lost.LostBlobs = []compare.BlobID{{OID: 0, TID: tid(1)}}
	for _, c := range []struct {
		target, source string
		full           bool
		want           compare.Fork
	}{
		{"one", "other", false, equal},
		{"one", "other", true, compare.Fork{First: tid(1), Extra: 1, End: tid(1)}},
		{"one", "", true, equal},
		{"", "one", true, lost},
		{"", "", true, lost},
	} {
		got, err := compare.LastCommon(t.Context(), withBlob{log, c.target}, withBlob{log, c.source}, storage.MaxTID, c.full)
		if diff := cmp.Diff(c.want, got); err != nil || diff != "" {
			t.Errorf("blobs %q and %q, full %v: error %v; fork (-want +got):\n%s", c.target, c.source, c.full, err, diff)
		}
	}
}

func TestReadErrorIsNotAFork(t *testing.T) {
	t.Parallel()
	log := newLog(t, put(1, 0, "first"), put(2, 0, "second"))
	for n := 0; ; n++ {
		source := storagetest.Faulty(log.Another("source"))
		source.Inject(storagetest.FailCall(n))
		fork, err := compare.LastCommon(t.Context(), log, source, storage.MaxTID, true)
		if len(source.Calls()) <= n { // the comparison makes no more calls
			break
		}
		if !errors.Is(err, storagetest.ErrInjected) {
			t.Errorf("call %d failed: got %+v, %v", n, fork, err)
		}
	}
}

func TestPackHorizon(t *testing.T) {
	t.Parallel()
	var txns []txn
	for n := 1; n <= 20; n++ {
		txns = append(txns, put(n, 0, "root"))
	}
	for n := range len(txns) + 1 {
		if got, err := compare.PackHorizon(t.Context(), packed(t, newLog(t, txns...), n)); got != tid(n) || err != nil {
			t.Errorf("packed to %v: got %v, %v", tid(n), got, err)
		}
	}
}

func TestSameAtIgnoresOnlyWhatAPackRemoved(t *testing.T) {
	t.Parallel()
	first := put(1, 0, "root", 1)
	unlink := txn{2, map[storage.OID]string{0: storagetest.Pickled("empty"), 1: storagetest.Pickled("garbage")}}
	whole := newLog(t, first, unlink)
	for name, c := range map[string]struct {
		other storage.Storage
		want  bool
	}{
		"record removed by a pack":      {packed(t, newLog(t, first, unlink), 2), true},
		"record missing without a pack": {newLog(t, first, put(2, 0, "empty")), false},
		"record differs":                {packed(t, newLog(t, first, put(2, 0, "other")), 2), false},
		"transaction missing":           {newLog(t, first), false},
	} {
		for _, pair := range [][2]storage.Storage{{whole, c.other}, {c.other, whole}} {
			if got, err := compare.SameAt(t.Context(), pair[0], pair[1], tid(2)); got != c.want || err != nil {
				t.Errorf("%s: got %v, %v; want %v", name, got, err, c.want)
			}
		}
	}
}
