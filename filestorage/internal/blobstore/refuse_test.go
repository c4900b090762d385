package blobstore

import (
	"io"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// wantRefused checks that a client cannot read blob one, because no copy is intact.
func (r *replica) wantRefused(t *testing.T) {
	t.Helper()
	if got, err := read(t.Context(), r.Store, one); !heal.IsLost(err) {
		t.Fatalf("got %.20q, %v; want a refusal", got, err)
	}
}

func TestOnlyTheChangeOfAPersonIsServedWithoutAnIntactCopy(t *testing.T) {
	good := noise(chunkSize + 9000)
	for name, c := range map[string]struct {
		contents string
		served   bool
	}{
		"flipped":           {flipped(good, 7), false},
		"emptied":           {"", false},
		"cut at a sector":   {good[:4096], false},
		"cut after a chunk": {good[:chunkSize+7], false},
		"redacted":          {"[redacted]", true},
		"shorter":           {noise(chunkSize + 512), true},
		"longer":            {noise(chunkSize + 16384), true},
	} {
		t.Run(name, func(t *testing.T) {
			a, b := pair(t, good)
			overwrite(t, a.path(), c.contents)
			overwrite(t, b.path(), c.contents)
			if c.served {
				wantBlob(t, a.Store, one, c.contents)
			} else {
				a.wantRefused(t)
			}
			a.want(t, c.contents, heal.Lost)
		})
	}
}

func TestChangeOnOneBackendIsRefusedAlsoAfterAResync(t *testing.T) {
	a, _ := pair(t, "good")
	a.others = nil
	overwrite(t, a.path(), "[redacted]")
	a.wantRefused(t)
	a.others = []*replica{a.resynced(t)}
	a.wantRefused(t)
}

func TestRewriteOfTheLogExcusesNoEarlierDamage(t *testing.T) {
	a, _ := pair(t, "good")
	a.others = nil
	a.lose(t)
	a.reopen(t, func() { testutil.Must(t, Distrust(t.Context(), a.opts.DataFile, "", false)) })
	a.wantRefused(t)
}

func TestCutBlobIsMarkedOnlyIfBothCopiesAreThoseThatWereCompared(t *testing.T) {
	sum := func(contents string) storage.BlobSum {
		s, err := storage.SumBlob(t.Context(), strings.NewReader(contents))
		testutil.Must(t, err)
		return s
	}
	for _, c := range []struct{ part, whole, sums string }{{"go", "good", "good"}, {"GO", "good", ""}, {"go", "gold", ""}} {
		a, _ := pair(t, "good")
		a.dir.table.free(one)
		overwrite(t, a.path(), "go")
		cut := heal.CutBlob{OID: one.OID, TID: one.TID, Part: sum(c.part), Whole: sum(c.whole)}
		testutil.Must(t, a.MarkCut(t.Context(), cut))
		a.wantSums(t, c.sums)
	}
}

// A check at the opening would read a large blob twice, and delay its first byte beyond a client's timeout.
func TestBlobOutsideAMirrorIsCheckedWhileItIsRead(t *testing.T) {
	good := noise(chunkSize + 9000)
	a, _ := pair(t, good)
	a.opts.Peers = nil
	a.opts.ReadTimeout = diskguard.NoTimeout
	overwrite(t, a.path(), flipped(good, chunkSize+7))
	blob, err := a.Open(t.Context(), one.OID, one.TID)
	testutil.Must(t, err)
	defer blob.Close()
	if got, err := io.ReadAll(blob); string(got) != good[:chunkSize] || !heal.IsUnreadable(err) {
		t.Errorf("got %d bytes, %v; want the first chunk and a refusal", len(got), err)
	}
}
