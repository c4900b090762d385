package raidstorage

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/memstorage"
)

// trustedDisk fails to list its blobs, and notes whether the mirror has trusted it.
type trustedDisk struct {
	*memstorage.Storage
	sumkeeper.Keeper
	isTrusted bool
}

func (*trustedDisk) Coverage(context.Context) (sumkeeper.Coverage, error) {
	return sumkeeper.Coverage{}, nil
}

func (*trustedDisk) ListBlobs(context.Context, sumkeeper.BlobRange) (*sumkeeper.BlobPage, error) {
	return nil, errors.New("connection reset")
}

func (d *trustedDisk) Trust(context.Context, bool) error {
	d.isTrusted = true
	return nil
}

// idleStart is a startup on an idle mirror, whose backends a and b hold one transaction. A test may modify the record.
type idleStart struct {
	*startup
	a, b   candidate
	record *membership
	disks  map[string]*trustedDisk
}

func (s idleStart) entry(name string) *roster.Entry { return s.record.Backends.Edit(name) }

func withIdleStart(t *testing.T, f func(*testing.T, idleStart)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		cfg := Config{Membership: &MemoryRegister{}, AutoRecover: AutoRecoverOff}
		disks := make(map[string]*trustedDisk)
		for _, name := range []string{"a", "b"} {
			disk := &trustedDisk{Storage: memstorage.New(name)}
			disks[name] = disk
			open := func(context.Context) (Storage, error) { return disk, nil }
			cfg.Backends = append(cfg.Backends, Backend{Name: name, Identity: "disk " + name, Open: open})
		}
		m, err := Open(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		if _, err := Transact(t.Context(), m, Meta{}, func(tx *Tx) error { return tx.Put(0, []byte("data")) }); err != nil {
			t.Fatal(err)
		}
		st := &startup{m: m}
		st.findRewritten(t.Context())
		both, _ := st.inspect(t.Context(), []string{"a", "b"})
		synctest.Wait()
		record := membershipOf(m.membership().stored())
		m.ledger.assume(record)
		f(t, idleStart{st, both[0], both[1], record, disks})
	})
}

// The blobs of foreign files replace those of the other backends and the backups. If a sign is missed, the replicas keep
// different blobs. If one is imagined, decay replaces intact blobs (rule S16).
func TestEachSignOfOtherFilesMakesAForcedBackendForeign(t *testing.T) {
	t.Parallel()
	type sums = sumkeeper.Coverage
	for name, c := range map[string]struct {
		sums      sums
		change    func(idleStart)
		isForeign bool
	}{
		"unchanged":                    {},
		"no sums of the log":           {sums: sums{OpenedWithoutSums: true}, isForeign: true},
		"no sums of the blobs":         {sums: sums{OpenedWithoutBlobSums: true}, isForeign: true},
		"rewritten":                    {sums: sums{Rewritten: true}, isForeign: true},
		"imported":                     {sums: sums{UncomparedImport: true}, isForeign: true},
		"imported, as expected":        {sums{UncomparedImport: true, OpenedWithoutBlobSums: true}, func(s idleStart) { s.entry("a").ExpectedImport = true }, false},
		"never compared":               {sums{}, func(s idleStart) { s.entry("a").New = true }, true},
		"not in the record":            {sums{}, func(s idleStart) { s.entry("a").Name = "former" }, true},
		"another storage":              {sums{}, func(s idleStart) { s.entry("a").Identity = "former" }, true},
		"another blob location":        {sums{}, func(s idleStart) { s.a.s.b.blobs.ID, s.entry("a").BlobPlace = "new", "former" }, true},
		"uncompared blobs":             {sums{}, func(s idleStart) { s.entry("a").MayHaveOldBlobs = true }, true},
		"missed a rewrite":             {sums{}, func(s idleStart) { s.entry("a").MissedRewrite = true }, true},
		"missed a restore":             {sums{}, func(s idleStart) { s.entry("a").InSync, s.record.Generation.Replaced = false, s.a.end() }, true},
		"in sync since a restore":      {sums{}, func(s idleStart) { s.record.Generation.Replaced = s.a.end() }, false},
		"left after a restore":         {sums{}, func(s idleStart) { s.entry("a").InSync, s.record.Generation.Replaced = false, s.a.end()-1 }, false},
		"overruled, without a restore": {sums{}, func(s idleStart) { s.entry("a").InSync, s.entry("a").Overruled = false, s.a.end() }, false},
		"put back":                     {sums{Bytes: 1}, func(s idleStart) { s.record.Last = &Landmark{TID: s.a.end() + 1} }, true},
		"cut by a decision": {sums{Bytes: 1}, func(s idleStart) {
			s.record.Last, s.decided, s.origin.Served = &Landmark{TID: s.a.end() + 1}, true, true
		}, false},
		"rewritten, and chosen by a decision": {sums{Rewritten: true}, func(s idleStart) { s.decided, s.origin.Served = true, true }, true},
		"restored from unknown files":         {sums{}, func(s idleStart) { s.decided = true }, true},
		"restored from its own backup":        {sums{}, func(s idleStart) { s.decided, s.origin = true, opening.Origin{Archived: true} }, false},
	} {
		withIdleStart(t, func(t *testing.T, s idleStart) {
			if s.coverage[s.a.s] = c.sums; c.change != nil {
				c.change(s)
			}
			next := s.m.ledger.next("forced")
			s.beginForcedGeneration(t.Context(), next, []candidate{s.a}, nil)
			if got := next.Generation.Blobs == next.Generation.ID; got != c.isForeign {
				t.Errorf("%s: the files count as foreign: %v", name, got)
			}
		})
	}
}

// An expected import is no sign of foreign files at a later forced start.
func TestImportIsExpectedOnlyWhileTheAcceptedFilesRemain(t *testing.T) {
	t.Parallel()
	type sums = sumkeeper.Coverage
	for name, c := range map[string]struct {
		sums                             sums
		was, isFirst, isForeign, isStale bool
		want                             bool
	}{
		"still the accepted files":    {sums: sums{UncomparedImport: true}, was: true, want: true},
		"compared since":              {was: true},
		"replaced since":              {sums: sums{UncomparedImport: true, OpenedWithoutSums: true}, was: true},
		"rewritten since":             {sums: sums{UncomparedImport: true, Rewritten: true}, was: true},
		"never accepted":              {sums: sums{UncomparedImport: true}},
		"the first start with sums":   {sums: sums{UncomparedImport: true}, isFirst: true, want: true},
		"a start with foreign files":  {sums: sums{UncomparedImport: true}, isForeign: true, want: true},
		"out of sync at such a start": {sums: sums{UncomparedImport: true}, isForeign: true, isStale: true},
	} {
		withIdleStart(t, func(t *testing.T, s idleStart) {
			s.coverage[s.a.s], s.record.Generation.Summed = c.sums, !c.isFirst
			s.entry("a").ExpectedImport, s.entry("a").InSync = c.was, !c.isStale
			next := s.m.ledger.next("start")
			if c.isForeign {
				next.beginGeneration(opening.Origin{}, s.a.end())
			}
			if s.recordSums(next); next.Backends.Get("a").ExpectedImport != c.want {
				t.Errorf("%s: the import is expected: %v", name, !c.want)
			}
		})
	}
}

func TestCrashExplainsOnlyTheLossOfTheSumsOfALog(t *testing.T) {
	t.Parallel()
	for _, blobsToo := range []bool{false, true} {
		withIdleStart(t, func(t *testing.T, s idleStart) {
			s.record.Generation.Summed, s.withoutSums[s.a.s], s.withoutSums[s.b.s] = true, blobsToo, blobsToo
			if got := s.haveLostSums([]candidate{s.a, s.b}); got != blobsToo {
				t.Errorf("the blobs have lost their sums: %v, but the files count as replaced: %v", blobsToo, got)
			}
		})
	}
}

// Without the flag, the backend's blobs from before a restore could become the source of a resync.
func TestOnlyACompleteAndCleanVerificationClearsOldBlobs(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change func(*verify.Options, *VerifyReport)
		clears bool
	}{
		"clean":            {func(*verify.Options, *VerifyReport) {}, true},
		"repaired":         {func(_ *verify.Options, r *VerifyReport) { r.Findings, r.Repaired = 1, 1 }, true},
		"a difference":     {func(_ *verify.Options, r *VerifyReport) { r.Findings = 1 }, false},
		"without blobs":    {func(o *verify.Options, _ *VerifyReport) { o.Blobs = false }, false},
		"resumed":          {func(o *verify.Options, _ *VerifyReport) { o.Resumed = true }, false},
		"read-only":        {func(o *verify.Options, _ *VerifyReport) { o.KeepAll = true }, false},
		"a backend failed": {func(_ *verify.Options, r *VerifyReport) { r.Unread = map[string]string{"a": "failed"} }, false},
		"no witness":       {func(_ *verify.Options, r *VerifyReport) { r.Backends, r.LeftOut = []string{"b"}, []string{"a"} }, false},
	} {
		withIdleStart(t, func(t *testing.T, s idleStart) {
			s.entry("b").MayHaveOldBlobs = true
			var opts verify.Options
			opts.Blobs = true
			report := VerifyReport{Backends: []string{"a", "b"}}
			c.change(&opts, &report)
			if s.m.noteBlobsVerified(t.Context(), opts, report); s.b.entry().MayHaveOldBlobs == c.clears {
				t.Errorf("%s: the blobs count as compared: %v", name, !c.clears)
			}
		})
	}
}

func TestForcedBackendWhoseBlobsWereNotComparedMayHaveOldOnes(t *testing.T) {
	t.Parallel()
	withIdleStart(t, func(t *testing.T, s idleStart) {
		s.forced = true
		next := s.m.ledger.next("forced")
		next.beginGeneration(opening.Origin{}, s.a.end())
		if err := s.checkBlobsAlike(t.Context(), next, []candidate{s.a, s.b}); err != nil || !next.Backends.Get("b").MayHaveOldBlobs {
			t.Errorf("the comparison returns %v, and leaves b with %+v", err, next.Backends.Get("b").Provenance)
		}
	})
}

// A resync compares and replaces the blobs up to that transaction.
func TestFirstStartGivesAuthorityOnlyToBlobsThatAPersonHasChosen(t *testing.T) {
	t.Parallel()
	for name, choose := range map[string]func(idleStart){
		"forced":     func(s idleStart) { s.m.cfg.Force = []string{"a"} },
		"restored":   func(s idleStart) { s.m.cfg.Restored = true },
		"rewritten":  func(s idleStart) { s.rewritten[s.a.s] = true },
		"not chosen": nil,
	} {
		withIdleStart(t, func(t *testing.T, s idleStart) {
			var want TID
			if choose != nil {
				choose(s)
				want = s.a.end()
			}
			next := s.m.ledger.next("first start")
			if err := s.beginFirstGeneration(t.Context(), next, s.a); err != nil || next.Generation.Replaced != want {
				t.Errorf("%s: the blobs are replaced up to %v, %v; want %v", name, next.Generation.Replaced, err, want)
			}
		})
	}
}
