package blobstore

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage/internal/setaside"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func TestRepairReplacesNothingThatItHasNotChecked(t *testing.T) {
	for name, meanwhile := range map[string]func(*replica, *Repair){
		"blob has changed":        func(a *replica, _ *Repair) { a.rewriteLater(t, "good") },
		"replacement has changed": func(_ *replica, m *Repair) { overwrite(t, m.temp, "cut") },
		"blob cannot be kept":     func(a *replica, _ *Repair) { placeFile(t, filepath.Join(a.Dir(), setaside.BlobDir), "") },
	} {
		t.Run(name, func(t *testing.T) {
			a, _ := pair(t, "good")
			stamp, err := a.Stamp(t.Context(), one.OID, one.TID)
			testutil.Must(t, err)
			repair, err := stageRepair(t, a.Store, one, "elected")
			testutil.Must(t, err)
			meanwhile(a, repair)
			if _, err := repair.Place(t.Context(), stamp); err == nil {
				t.Error("the repair has succeeded")
			}
			wantContents(t, a.path(), "good")
		})
	}
}

func TestRepairOverwritesNoFileThatWasKeptEarlier(t *testing.T) {
	for _, suffix := range []string{"", setaside.CopySuffix} {
		a, _ := pair(t, "good")
		first := filepath.Join(a.Dir(), setaside.BlobDir, fmt.Sprintf("%v-%v.0", one.OID, one.TID))
		placeFile(t, first+suffix, "earlier")
		kept, err := replaceBlob(t, a.Store, one, "elected")
		if testutil.Must(t, err); strings.HasPrefix(kept, first) {
			t.Errorf("two files have the number of %s", kept)
		}
		wantContents(t, first+suffix, "earlier")
		wantContents(t, kept, "good")
	}
}

// After a crash between the rename and the new sums, a read would otherwise bring the outvoted contents back.
func TestOutvotedSumsAreGoneBeforeTheReplacementHasItsName(t *testing.T) {
	a, _ := pair(t, "outvoted")
	a.Hooks().SetSync(func(f *os.File) error {
		if f.Name() == filepath.Dir(a.path()) {
			a.wantSums(t, "")
		}
		return nil
	})
	_, err := replaceBlob(t, a.Store, one, "elected")
	testutil.Must(t, err)
	a.wantSums(t, "elected")
}

func TestReplacementOfALostBlobKeepsTheOldSumsOnlyIfTheDamageReturns(t *testing.T) {
	for _, c := range []struct {
		missing        bool
		contents, sums string
	}{{true, "evil", "good"}, {true, "elected", "elected"}, {false, "evil", "evil"}} { // an operator accepts the last one
		a, _ := pair(t, "good")
		if a.lose(t); c.missing {
			testutil.Must(t, os.Remove(a.path()))
		}
		_, err := replaceBlob(t, a.Store, one, c.contents)
		testutil.Must(t, err)
		a.wantSums(t, c.sums)
	}
}

func TestUndoOfALostBlobKeepsItsDamageKnown(t *testing.T) {
	a, b := pair(t, "good")
	a.others = nil
	a.lose(t)
	undo := Name{one.OID, 2}
	_, err := a.InstallEarlier(t.Context(), one.TID, undo, false)
	testutil.Must(t, err)
	commit(t, b.Store, undo, "evil") // a copy without sums, which must not confirm it
	a.others = []*replica{b}
	_, err = read(heal.ForCopy(t.Context()), a.Store, undo)
	wantError[*heal.DamagedBlobError](t, err)
}

func TestChunkThatDecaysDuringARepairIsNotCopied(t *testing.T) {
	good := noise(chunkSize + 9)
	a, b := pair(t, good)
	overwrite(t, a.path(), flipped(good, chunkSize))
	damaged, err := os.Stat(a.path())
	testutil.Must(t, err)
	b.asked = func() {
		b.asked = func() {}
		a.Hooks().SetReadAt(func(f *os.File, p []byte, off int64) (int, error) {
			n, err := f.ReadAt(p, off)
			if info, _ := f.Stat(); off == 0 && os.SameFile(info, damaged) {
				p[0] ^= 4
			}
			return n, err
		})
	}
	wantBlob(t, a.Store, one, good)
	a.want(t, good, heal.Repaired)
}

func TestSmallBlobIsCheckedBeforeItIsPreloaded(t *testing.T) {
	for _, damaged := range []string{"evil", "good\x00", ""} {
		a, _ := pair(t, "good")
		overwrite(t, a.path(), damaged)
		blob, err := a.Open(t.Context(), one.OID, one.TID)
		testutil.Must(t, err)
		if got, err := io.ReadAll(blob); string(got) != "good" || errors.Join(err, blob.Close()) != nil {
			t.Errorf("%q reads as %q, %v", damaged, got, err)
		}
	}
}

func TestBlobWithoutSumsThatShrinksFailsItsReader(t *testing.T) {
	a, _ := pair(t, string(make([]byte, maxPreloaded+1)))
	a.dir.table.free(one)
	blob, err := a.Open(t.Context(), one.OID, one.TID)
	testutil.Must(t, err)
	defer blob.Close()
	overwrite(t, a.path(), "go")
	_, err = io.ReadAll(blob)
	wantError[*storage.CorruptError](t, err)
}

func TestVerificationForACopyReportsALostBlob(t *testing.T) {
	a, _ := pair(t, "good")
	a.others = nil
	a.lose(t)
	wantError[*heal.DamagedBlobError](t, a.Verify(heal.ForCopy(t.Context()), one.OID, one.TID))
}

func TestZerosInPlaceOfABadSectorReachNoClient(t *testing.T) {
	source, _ := pair(t, "good")
	source.others = nil
	source.breakSector(t, 0)
	for range 2 { // a copy, and a copy of that
		source = source.resynced(t)
		if got, err := read(t.Context(), source.Store, one); !heal.IsUnreadable(err) {
			t.Errorf("got %q, %v", got, err)
		}
	}
}

// resynced returns a new replica without peers that has copied blob one.
func (r *replica) resynced(t *testing.T) *replica {
	target := new(replica).start(t, t.TempDir())
	testutil.Must(t, copyBlobTo(t, target.Store, one, r))
	return target
}

func TestStoreWithoutPeersRefusesDamageThatMayBeRepairable(t *testing.T) {
	a, b := pair(t, "good")
	overwrite(t, a.path(), "evil")
	b.down = true
	target := openStore(t, t.TempDir())
	wantError[*heal.DamagedBlobError](t, copyBlobTo(t, target, one, a))
	wantFiles(t, target.Dir())
}

func TestUnconfirmedSumsStillShowDamageThatNoConversionExplains(t *testing.T) {
	for name, damage := range map[string]func(*replica){
		"bad sector":   func(a *replica) { a.breakSector(t, 0) },
		"known damage": func(a *replica) { a.lose(t); a.faults = nil },
	} {
		t.Run(name, func(t *testing.T) {
			a, _ := pair(t, "good")
			damage(a)
			a.distrustSums(t)
			a.wantConfined(t, a.Verify(heal.WithMode(t.Context(), heal.Reporting), one.OID, one.TID), heal.Reported)
		})
	}
}

func TestUnconfirmedSumsStayUnlessAllBackendsHaveTheOtherContents(t *testing.T) {
	for name, others := range map[string][]string{"alone": nil, "dissent": {"evil", "vile"}} {
		t.Run(name, func(t *testing.T) {
			a, _ := pair(t, "good")
			a.others = nil
			for _, contents := range others {
				other, _ := pair(t, "good")
				overwrite(t, other.path(), contents)
				a.others = append(a.others, other)
			}
			a.distrustSums(t)
			overwrite(t, a.path(), "evil")
			if others == nil { // the log's rewrite explains it
				wantBlob(t, a.Store, one, "evil")
			} else {
				a.wantRefused(t)
			}
			a.wantSums(t, "good")
		})
	}
}

// The copy got its sums from the damaged bytes, before the original knew of the damage.
func TestSumsThatDescribeAnotherBackendsDamageCondemnNoFile(t *testing.T) {
	a, b := pair(t, "good")
	overwrite(t, b.path(), "evil")
	commit(t, a.Store, one, "evil")
	placeFile(t, a.dir.old().file(one.OID, one.TID), "evil")
	overwrite(t, a.path(), "good")
	a.wantRefused(t)
	wantContents(t, a.path(), "good")

	target := a.resynced(t)
	overwrite(t, b.path(), "good")
	target.others, target.faults = []*replica{b}, nil
	wantBlob(t, target.Store, one, "good")
	target.want(t, "good")
}

func TestTablesThatDisagreeCheckNoCopy(t *testing.T) {
	a, b := pair(t, "outdated")
	commit(t, b.Store, one, "good")
	overwrite(t, a.path(), "good")
	testutil.Must(t, os.Link(b.dir.table.path(), a.releasedTable()))
	files, err := OpenFiles(t.Context(), a.opts.DataFile, a.Dir(), false)
	testutil.Must(t, err)
	if damaged, err := files.IsDamaged(t.Context(), one); damaged || errors.Join(err, files.Close()) != nil {
		t.Errorf("damaged: %t, %v", damaged, err)
	}
}

func TestAddedBlobReplacesOnlyWhatItMay(t *testing.T) {
	unsummed := func(a *replica) { a.dir.table.free(one) }
	missing := func(a *replica) { testutil.Must(t, os.Remove(a.path())) }
	for name, c := range map[string]struct {
		prepare        func(*replica)
		own, isDamaged bool
		added, want    string
	}{
		"missing":                   {missing, false, false, "good", "good"},
		"fails the sums":            {missing, true, false, "other", ""},
		"unconfirmed sums":          {func(a *replica) { a.distrustSums(t); missing(a) }, true, false, "other", "other"},
		"file of a running server":  {unsummed, false, false, "other", "good"},
		"damage in place of none":   {func(a *replica) { unsummed(a); missing(a) }, true, true, "evil", "evil"},
		"damage in place of a file": {func(*replica) {}, true, true, "evil", "good"},
		"damage without its sums":   {func(a *replica) { unsummed(a); missing(a) }, false, true, "evil", ""},
	} {
		t.Run(name, func(t *testing.T) {
			a, _ := pair(t, "good")
			c.prepare(a)
			blob := &endingReader{strings.NewReader(c.added), io.EOF}
			if good := sumsOf("good"); c.isDamaged {
				blob.end = &heal.DamagedBlobError{Sums: inheritance{Size: good.size, CRCs: good.crcs}.String()}
			}
			files, err := OpenFiles(t.Context(), a.opts.DataFile, a.Dir(), false)
			if testutil.Must(t, err); c.own {
				files.Own()
			}
			_, _, err = files.Add(t.Context(), one.OID, one.TID, blob)
			testutil.Must(t, errors.Join(err, files.Close()))
			if got, _ := os.ReadFile(a.path()); string(got) != c.want {
				t.Errorf("the file has %q, want %q", got, c.want)
			}
			if c.want == "evil" {
				a.wantSums(t, "good")
			}
		})
	}
}

func TestBlobWhoseSourceFailsIsNotAdded(t *testing.T) {
	a, _ := pair(t, "good")
	files, err := OpenFiles(t.Context(), a.opts.DataFile, a.Dir(), false)
	testutil.Must(t, err)
	_, _, err = files.Add(t.Context(), 2, 2, &endingReader{strings.NewReader("half"), syscall.ECONNRESET})
	if testutil.Must(t, files.Close()); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("got %v", err)
	}
	wantFiles(t, a.Dir(), one)
}

func TestSmallBlobWithoutSumsIsNotPreloadedAfterAFailedRead(t *testing.T) {
	a, _ := pair(t, "good")
	a.dir.table.free(one)
	a.breakSector(t, 0)
	blob, err := a.Open(t.Context(), one.OID, one.TID)
	testutil.Must(t, err)
	defer blob.Close()
	if got, err := io.ReadAll(blob); err == nil {
		t.Errorf("got %q", got)
	}
}

func TestFileWithOtherBytesAndABadSectorIsKept(t *testing.T) {
	good := noise(chunkSize + 9)
	a, _ := pair(t, good)
	overwrite(t, a.path(), flipped(good, 0))
	a.breakSector(t, chunkSize)
	testutil.Must(t, a.Verify(t.Context(), one.OID, one.TID))
	wantContents(t, a.faults[0].Kept, flipped(good, 0))
}

func TestSumsOfAnExtendedBlobAreDroppedOnlyIfAnotherBackendVouchesForItsLength(t *testing.T) {
	const short, long = "half", "half and the rest"
	for _, c := range []struct {
		others []string
		read   string
	}{{nil, short}, {[]string{long}, long}, {[]string{long, "other"}, long}, {[]string{long, short}, short}} {
		a, _ := pair(t, short)
		a.others = nil
		for _, contents := range c.others {
			other, _ := pair(t, contents)
			a.others = append(a.others, other)
		}
		overwrite(t, a.path(), long)
		wantBlob(t, a.Store, one, c.read)
		wantContents(t, a.path(), long)
	}
}

func TestOldFileRepairsALostBlobThatWasCopiedWithoutSums(t *testing.T) {
	a, b := pair(t, "good")
	a.lose(t)
	commit(t, b.Store, one, "evil")
	placeFile(t, a.dir.old().file(one.OID, one.TID), "good")
	wantBlob(t, a.Store, one, "good")
}

// Rule Q8: backends that agree because of a resync show no deliberate change.
func TestBackupOverwritesAgreeingBackendsOnlyIfTheMirrorHasCopiedThatDamage(t *testing.T) {
	copied := func(t *testing.T, a, _ *replica) []*replica {
		a.others = nil
		a.lose(t)
		second := a.resynced(t)
		a.others = []*replica{second}
		a.wantRefused(t)
		return []*replica{a, second, a.resynced(t)}
	}
	for name, c := range map[string]struct {
		spread func(t *testing.T, a, b *replica) []*replica
		want   string
	}{
		"copied": {copied, "good"},
		"changed on both, and then copied": {func(t *testing.T, a, b *replica) []*replica {
			overwrite(t, a.path(), "XXXX")
			overwrite(t, b.path(), "XXXX")
			return []*replica{a, b, a.resynced(t)}
		}, "XXXX"},
		"copied, and then changed on all": {func(t *testing.T, a, b *replica) []*replica {
			all := copied(t, a, b)
			for _, r := range all {
				overwrite(t, r.path(), "XXXX")
			}
			return all
		}, "XXXX"},
	} {
		for i := range 3 {
			t.Run(fmt.Sprint(name, ", backend ", i), func(t *testing.T) {
				a, b, backup := backedUp(t, "good")
				a.others = []*replica{b}
				all := c.spread(t, a, b)
				all[i].others = []*replica{all[(i+1)%3], backup}
				wantBlob(t, all[i].Store, one, "good")
				wantContents(t, all[i].path(), c.want)
			})
		}
	}
}

func TestCopyMarksDamageOnlyIfTheSumsCannotBeOutdated(t *testing.T) {
	for _, mayBeOutdated := range []bool{false, true} {
		a, b := pair(t, "good")
		if overwrite(t, a.path(), "evil"); mayBeOutdated {
			a.distrustSums(t)
		}
		b.down = true
		target := a.resynced(t)
		commit(t, b.Store, one, "evil")
		b.down, target.others = false, []*replica{b}
		for _, r := range []*replica{a, target} {
			if mayBeOutdated {
				wantBlob(t, r.Store, one, "evil")
			} else {
				r.wantRefused(t)
			}
			if r.LacksSums(one) != mayBeOutdated {
				t.Errorf("the sums may be outdated: %t, and were dropped: %t", mayBeOutdated, r.LacksSums(one))
			}
		}
	}
}

func TestCutCopyDoesNotConfirmWhatPrecedesABadSector(t *testing.T) {
	a, b := pair(t, "good")
	commit(t, b.Store, one, "")
	a.distrustSums(t)
	a.breakSector(t, 0)
	if _, err := read(t.Context(), a.Store, one); err == nil {
		t.Error("the blob was read")
	}
	a.wantSums(t, "good")
}

// The resync that follows an unrepairable fault would overwrite the file.
func TestFailedRepairOfAnExtendedBlobAsksForNoResync(t *testing.T) {
	a, _ := pair(t, "half")
	overwrite(t, a.path(), "half and the rest")
	testutil.Must(t, os.Remove(a.dir.temp()))
	placeFile(t, a.dir.temp(), "no directory")
	a.wantConfined(t, a.Verify(t.Context(), one.OID, one.TID), heal.Postponed)
	testutil.Must(t, os.Remove(a.dir.temp()))
}
