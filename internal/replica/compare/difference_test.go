package compare_test

import (
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// editedLog changes each transaction that an iteration yields, or replaces it with an error.
type editedLog struct {
	storage.Storage
	edit func(*storage.Transaction) error
}

func (s editedLog) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range s.Storage.Iterate(ctx, from, through) {
			if err == nil {
				txn = new(*txn)
				err = s.edit(txn)
			}
			if !yield(txn, err) || err != nil {
				return
			}
		}
	}
}

func withMeta(s storage.Storage, edit func(*storage.Meta)) storage.Storage {
	return editedLog{s, func(txn *storage.Transaction) error {
		edit(&txn.Meta)
		return nil
	}}
}

func withMark(s storage.Storage) storage.Storage {
	return withMeta(s, func(m *storage.Meta) { m.Extension = checksum.MarkDamaged(uint64(m.TID), m.Extension) })
}

func withUser(s storage.Storage) storage.Storage {
	return withMeta(s, func(m *storage.Meta) { m.User = []byte("another") })
}

func withNumber(s storage.Storage, n byte) storage.Storage {
	return withMeta(s, func(m *storage.Meta) { m.Extension = append([]byte("\x80\x03}C\x01aK"), n, 's', '.') })
}

func withError(s storage.Storage, err error) storage.Storage {
	return editedLog{s, func(*storage.Transaction) error { return err }}
}

// variants returns versions of a log with one transaction.
func variants(t *testing.T) (good, other, larger storage.Storage) {
	both := put(1, 0, "good")
	maps.Copy(both.objects, put(1, 1, "more").objects)
	return newLog(t, put(1, 0, "good")), newLog(t, put(1, 0, "evil")), newLog(t, both)
}

// A backend is copied again automatically only if this finds nothing (rule Q6).
func TestFirstBetterFindsWhatOnlyTheTargetMayHaveIntact(t *testing.T) {
	t.Parallel()
	good, other, larger := variants(t)
	corrupt := withError(good, &storage.CorruptError{})
	isDamage := func(err error) bool { return !errors.Is(err, storagetest.ErrInjected) }
	for name, c := range map[string]struct {
		target, source storage.Storage
		better         bool
	}{
		"equal":                           {good, good, false},
		"damaged target":                  {withMark(other), good, false},
		"corrupt target":                  {corrupt, good, false},
		"other data":                      {good, other, true},
		"further record":                  {larger, good, true},
		"other user":                      {good, withUser(good), true},
		"damaged source":                  {good, withMark(good), true},
		"blob that the source has lost":   {withMark(withBlob{good, "blob"}), withBlob{good, ""}, true},
		"corrupt target, damaged source":  {corrupt, withMark(good), true},
		"corrupt target, source has lost": {corrupt, withBlob{good, ""}, true},
	} {
		_, got, err := compare.FirstBetter(t.Context(), c.target, c.source, storage.MaxTID, isDamage)
		if (got != 0) != c.better || err != nil {
			t.Errorf("%s: got %v, %v", name, got, err)
		}
	}
	if _, _, err := compare.FirstBetter(t.Context(), withError(good, storagetest.ErrInjected), good, storage.MaxTID, isDamage); err == nil {
		t.Error("a target that cannot be read is taken to have nothing better")
	}
}

func TestFullComparisonKeepsOnlyEqualOrBetterTransactions(t *testing.T) {
	t.Parallel()
	good, other, larger := variants(t)
	for name, c := range map[string]struct {
		target, source storage.Storage
		keeps          bool
	}{
		"damaged source":                {good, withMark(other), true},
		"damaged target":                {withMark(good), good, false},
		"other user":                    {withUser(good), good, false},
		"other extension":               {withNumber(good, 1), withNumber(good, 2), false},
		"further record":                {larger, good, false},
		"missing record":                {good, larger, false},
		"other blob":                    {withBlob{good, "one"}, withBlob{good, "two"}, false},
		"other data, source lacks blob": {withBlob{other, "blob"}, withBlob{good, ""}, false},
		"other data, target lacks blob": {withBlob{other, ""}, withBlob{good, "blob"}, false},
	} {
		fork, err := compare.LastCommon(t.Context(), c.target, c.source, storage.MaxTID, true)
		if (fork.Last != 0) != c.keeps || err != nil {
			t.Errorf("%s: got %+v, %v", name, fork, err)
		}
	}
}

func TestOnlyAPackExplainsATransactionThatTheSourceLacks(t *testing.T) {
	t.Parallel()
	base := txn{1, map[storage.OID]string{0: storagetest.Pickled("root"), 1: storagetest.Pickled("older")}}
	last := put(3, 0, "last", 1)
	for name, c := range map[string]struct {
		extra txn
		pack  int
	}{
		"no pack":                 {extra: txn{n: 2}},
		"the source has an older": {extra: put(2, 1, "newer"), pack: 3},
	} {
		target, source := newLog(t, base, c.extra, last), packed(t, newLog(t, base, last), c.pack)
		if fork, err := compare.LastCommon(t.Context(), target, source, storage.MaxTID, true); fork.First != tid(2) || err != nil {
			t.Errorf("%s: got %+v, %v", name, fork, err)
		}
	}
}

func TestWholeFindsEveryDifferenceThatNoPackExplains(t *testing.T) {
	t.Parallel()
	good, other, larger := variants(t)
	root, used, unused := put(1, 0, "root", 1), put(2, 1, "used"), put(3, 2, "unused")
	pack := func(txns ...txn) storage.Storage { return packed(t, newLog(t, txns...), 4) }
	anchor := put(4, 0, "anchor", 1)
	after, evil, again := put(5, 0, "after", 1), put(2, 1, "evil"), put(5, 1, "new")
	for name, c := range map[string]struct {
		target, source storage.Storage
		differs        bool
	}{
		"equal":                          {good, good, false},
		"other data":                     {good, other, true},
		"target lacks a transaction":     {newLog(t, root, unused), newLog(t, root, used, unused), true},
		"source lacks a transaction":     {newLog(t, root, used, unused), newLog(t, root, unused), true},
		"damaged source":                 {good, withMark(other), false},
		"damaged source with more":       {good, withMark(larger), true},
		"damaged source that lacks one":  {newLog(t, root, used), withMark(newLog(t, root, unused)), true},
		"both are damaged":               {withMark(good), withMark(other), true},
		"garbage that a pack removed":    {newLog(t, root, used, unused, anchor, after), pack(root, used, unused, anchor, after), false},
		"packed data differs":            {newLog(t, root, evil, anchor, after), pack(root, used, anchor, after), true},
		"packed object is missing":       {newLog(t, root, anchor, after), pack(root, used, anchor, after), true},
		"garbage is missing, unpacked":   {newLog(t, root, used, anchor, after), newLog(t, root, used, unused, anchor, after), true},
		"packed data differs, and later": {newLog(t, root, evil, anchor, again), pack(root, used, anchor, again), true},
	} {
		pair := replicas(c.target, c.source)
		if d, err := compare.Whole(t.Context(), env{}, pair[0], pair[1], tid(5)); (d != nil) != c.differs || err != nil {
			t.Errorf("%s: got %+v, %v", name, d, err)
		}
	}
}

func TestBlankStorageHasOnlyTheFirstTransactionOfZODB(t *testing.T) {
	t.Parallel()
	initial := func(s storage.Storage) storage.Storage {
		return withMeta(s, func(m *storage.Meta) { m.Description = []byte(compare.InitialDescription) })
	}
	one, two := newLog(t, put(1, 0, "root")), newLog(t, put(1, 0, "root"), put(2, 0, "data"))
	for name, c := range map[string]struct {
		log   storage.Storage
		blank bool
	}{
		"initial": {initial(one), true}, "other transaction": {one, false}, "later transaction": {initial(two), false},
	} {
		if got, err := compare.Blank(t.Context(), c.log); got != c.blank || err != nil {
			t.Errorf("%s: got %v, %v", name, got, err)
		}
	}
}

func TestEmptyTransactionCoversOnlyWithItsDescription(t *testing.T) {
	t.Parallel()
	for description, want := range map[string]storage.TID{string(compare.CoveringDescription(tid(1))): tid(1), "a note": 0} {
		log := fromTheStart{withMeta(newLog(t, put(1, 0, "root"), txn{n: 2}), func(m *storage.Meta) { m.Description = []byte(description) })}
		if got, err := compare.Covered(t.Context(), log, tid(2)); got != want || err != nil {
			t.Errorf("%s: got %v, %v", description, got, err)
		}
	}
}

// fromTheStart begins each iteration too early, as a log does whose tids step back.
type fromTheStart struct{ storage.Storage }

func (s fromTheStart) Iterate(ctx context.Context, _, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return s.Storage.Iterate(ctx, 0, through)
}

// A repair rewrites only the data of records, and then declares the whole transaction intact.
func TestVersionsWithOtherMetadataOrRecordsAreNotAlike(t *testing.T) {
	t.Parallel()
	good, other, larger := variants(t)
	version := func(s storage.Storage) *compare.Version {
		v, err := compare.FirstVersion(s.Iterate(t.Context(), 0, storage.MaxTID))
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
	deletion := editedLog{good, func(txn *storage.Transaction) error {
		txn.Records = func(yield func(storage.Record, error) bool) { yield(storage.Record{OID: 7, TID: txn.TID}, nil) }
		return nil
	}}
	for name, c := range map[string]struct {
		copy, intact      storage.Storage
		sameShape, within bool
	}{
		"equal":             {good, good, true, true},
		"other data":        {other, good, true, false},
		"other length":      {newLog(t, put(1, 0, "longer")), good, false, false},
		"other user":        {withUser(good), good, false, false},
		"other description": {withMeta(good, func(m *storage.Meta) { m.Description = []byte("other") }), good, false, false},
		"missing record":    {good, larger, false, false},
		"other object":      {deletion, good, false, false},
	} {
		v, intact := version(c.copy), version(c.intact)
		if v.SameShape(intact) != c.sameShape || v.Within(intact) != c.within {
			t.Errorf("%s: the same shape: %v; within: %v", name, v.SameShape(intact), v.Within(intact))
		}
	}
}

// provingLog has checksums, but does not verify them in its iterations.
type provingLog struct {
	storage.Storage
	wrong storage.TID
}

func (s provingLog) Prove(_ context.Context, tid storage.TID, _ *storage.Record) (storage.Proof, error) {
	if tid == s.wrong {
		return storage.ProofWrong, nil
	}
	return storage.ProofRight, nil
}

func TestVerifiedLogEndsAtDataThatFailsItsChecksum(t *testing.T) {
	t.Parallel()
	undo := editedLog{newLog(t, put(2, 0, "reused")), func(txn *storage.Transaction) error {
		txn.Records = func(yield func(storage.Record, error) bool) { yield(storage.Record{TID: tid(2), DataTID: tid(1)}, nil) }
		return nil
	}}
	for wrong := 1; wrong <= 3; wrong++ {
		log := provingLog{undo, tid(wrong)}
		_, err := compare.FirstVersion(compare.Verified(t.Context(), log, func(ctx context.Context) iter.Seq2[*storage.Transaction, error] {
			return log.Iterate(ctx, 0, storage.MaxTID)
		}))
		if _, corrupt := errors.AsType[*storage.CorruptError](err); corrupt != (wrong <= 2) {
			t.Errorf("transaction %d is damaged: got %v", wrong, err)
		}
	}
}

// plainLog can parse records, but cannot find garbage, like a ZEO server.
type plainLog struct {
	storage.Storage
	storage.Referrer
}

func TestMissingObjectIsInUseUnlessItIsKnownToBeGarbage(t *testing.T) {
	t.Parallel()
	unparsable := txn{2, map[storage.OID]string{0: "no pickle"}}
	for name, c := range map[string]struct {
		txns          []txn
		missing, want []storage.OID
	}{
		"referenced": {[]txn{put(1, 0, "root", 1)}, []storage.OID{1, 2}, []storage.OID{1}},
		"root":       {[]txn{put(1, 3, "other")}, []storage.OID{0, 2}, []storage.OID{0, 2}},
		"unparsable": {[]txn{unparsable}, []storage.OID{1, 2}, []storage.OID{1, 2}},
	} {
		log := newLog(t, c.txns...)
		all := replicas(plainLog{log, log}, plainLog{log, log})
		got, err := compare.InUse(t.Context(), env{}, all[0], all[1:], c.missing, tid(3), func(*storage.Record) error { return nil })
		if !slices.Equal(got, c.want) || err != nil {
			t.Errorf("%s: got %v, %v; want %v", name, got, err, c.want)
		}
	}
}

func TestGarbageIsNotSearchedWhereAPathToItMayBeGone(t *testing.T) {
	t.Parallel()
	txns := []txn{put(1, 0, "first"), put(2, 0, "second"), put(3, 0, "third")}
	whole, later := newLog(t, txns...), packed(t, newLog(t, txns...), 3)
	all := replicas(later, withError(later, storagetest.ErrInjected), whole)
	if got, err := compare.EligibleFinders(t.Context(), all, tid(1), tid(3)); !slices.Equal(got, all[2:]) || err != nil {
		t.Errorf("got %v, %v; want only backend c", got, err)
	}
	if got, err := compare.EligibleFinders(t.Context(), all[:2], tid(1), tid(3)); err == nil {
		t.Errorf("got %v, although backend b may be eligible", got)
	}
}

// steppedBack reports a last tid that others follow in its log.
type steppedBack struct{ storage.Storage }

func (steppedBack) LastTID(context.Context) (storage.TID, error) { return tid(1), nil }

func TestTargetWithGreaterTIDsThanItsLastIsNoPrefix(t *testing.T) {
	t.Parallel()
	target, source := steppedBack{newLog(t, put(1, 0, "root"), put(2, 0, "extra"))}, newLog(t, put(1, 0, "root"))
	if fork, err := compare.LastCommon(t.Context(), target, source, storage.MaxTID, false); fork.Extra != 1 || err != nil {
		t.Errorf("got %+v, %v", fork, err)
	}
}

func TestLoadedObjectsDifferEvenIfTheirChecksumsCollide(t *testing.T) {
	t.Parallel()
	if (compare.Row{Objects: []*compare.Object{{Data: []byte("good")}, {Data: []byte("evil")}}}).Same() {
		t.Error("they count as equal")
	}
}

// oneBlob is a backend with one blob file.
type oneBlob struct {
	sumkeeper.Keeper
	blob sumkeeper.BlobDigest
}

func (k oneBlob) ListBlobs(_ context.Context, r sumkeeper.BlobRange) (*sumkeeper.BlobPage, error) {
	if r.After == k.blob {
		return &sumkeeper.BlobPage{}, nil
	}
	return &sumkeeper.BlobPage{Blobs: []sumkeeper.BlobDigest{k.blob}}, nil
}

// Decay can explain any other difference, so it must not count as a change by a person.
func TestBlobsConflictOnlyIfBothHaveRecordedSums(t *testing.T) {
	t.Parallel()
	for unsummed, want := range []compare.BlobMatch{compare.BlobConflicts, compare.BlobDiffers, compare.BlobDiffers} {
		source := oneBlob{blob: sumkeeper.BlobDigest{TID: 1, Sum: 1, Unsummed: unsummed == 1}}
		target := oneBlob{blob: sumkeeper.BlobDigest{TID: 1, Sum: 2, Unsummed: unsummed == 2}}
		var got compare.BlobMatch
		err := compare.Blobs(t.Context(), source, target, storage.MaxTID, func(_ compare.BlobID, match compare.BlobMatch) error {
			got = match
			return nil
		})
		if got != want || err != nil {
			t.Errorf("%+v against %+v: got %v, %v", source.blob, target.blob, got, err)
		}
	}
}

func TestSumsOfAnUncomparedImportDecideNothing(t *testing.T) {
	t.Parallel()
	for _, imported := range []bool{false, true} {
		if compare.SumsAllBlobs(&sumkeeper.Coverage{UncomparedImport: imported, Blobs: &sumkeeper.BlobCount{Total: 1}}) == imported {
			t.Errorf("imported: %v; the sums decide: %[1]v", imported)
		}
	}
}
