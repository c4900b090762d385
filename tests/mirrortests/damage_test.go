package mirrortests

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// logField locates a byte of a bank's log by its distance from a text.
type logField struct {
	name, anchor string
	offset       int
	// framing fields delimit or classify the others, so the transaction cannot be read without them.
	framing bool
}

func account() string { return storagetest.Pickled("balance=1000", 2) }
func receipt() string { return storagetest.Pickled("a receipt") }

func balanceField() logField { return logField{name: "data", anchor: "balance=1000", offset: 8} }

func logFields() []logField {
	return []logField{
		{"tid", "teller", -16, false},
		{"length", "teller", -8, true},
		{"status", "teller", -7, true},
		{"length of the user", "teller", -5, true},
		{"length of the extension", "teller", -1, true},
		{"user", "teller", 0, false},
		{"description", "deposit", 0, false},
		{"extension", "branch", 0, false},
		{"position in the footer", account(), -58, false},
		{"checksum", account(), -44, false},
		{"oid", account(), -35, false},
		{"tid of the record", account(), -27, false},
		{"previous record", account(), -19, false},
		{"transaction of the record", account(), -11, false},
		{"version", account(), -9, false},
		{"length of the data", account(), -1, true},
		balanceField(),
		{"reference", account(), bytes.LastIndex([]byte(account()), []byte("\x02c")), false},
		{"trailer", receipt(), len(receipt()) + 7, false},
		{"back pointer", "auditor", -32, true},
	}
}

// bank is a mirror in which an undo has made the data of an earlier transaction current again.
type bank struct {
	*disks
	intact *memstorage.Storage // a copy from before any damage
	backup bool                // whether the mirror has intact as its archive
	// partial, if not nil, is the log of an archive that is asked before that one.
	partial func(ctx context.Context, from, through raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error]
}

func newBank(d *disks) *bank {
	t, ctx := d.t, d.t.Context()
	b := &bank{disks: d, intact: memstorage.New("copy")}
	d.durability, d.cfg.WriteQuorum, d.cfg.StartQuorum = filestorage.Sync, 1, 1
	d.cfg.Archives = func() []raidstorage.Archive {
		if !b.backup {
			return nil
		}
		noBlobs := func(context.Context) (raidstorage.ArchivedBlobs, error) { return new(archive.Blobs), nil }
		archives := []raidstorage.Archive{{Name: "offsite", Iterate: b.intact.Iterate, Blobs: noBlobs}}
		if b.partial != nil {
			archives = slices.Insert(archives, 0, raidstorage.Archive{Name: "partial", Iterate: b.partial, Blobs: noBlobs})
		}
		return archives
	}
	d.m = mirrorfixture.Open(t, d.cfg)
	commit := func(meta raidstorage.Meta, stage func(raidstorage.Txn) error) {
		d.tids = append(d.tids, storagetest.Transact(t, d.m, meta, stage))
	}
	commit(raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return errors.Join(txn.Store(ctx, 0, 0, []byte(storagetest.Pickled("root", 1, 3))),
			txn.Store(ctx, 1, 0, []byte(storagetest.Pickled("empty", 2))), txn.Store(ctx, 2, 0, []byte(storagetest.Pickled("a folder"))))
	})
	deposit := raidstorage.Meta{User: []byte("teller"), Description: []byte("deposit"), Extension: []byte("\x80\x03}X\x06\x00\x00\x00branchK\x07s.")}
	commit(deposit, func(txn raidstorage.Txn) error {
		return errors.Join(txn.Store(ctx, 1, d.tids[0], []byte(account())), txn.Store(ctx, 3, 0, []byte(receipt())))
	})
	commit(raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return txn.Store(ctx, 1, d.tids[1], []byte(storagetest.Pickled("a mistake", 2)))
	})
	commit(raidstorage.Meta{}, func(txn raidstorage.Txn) error { return raidstorage.Undo(ctx, txn, d.tids[2]) })
	commit(raidstorage.Meta{User: []byte("auditor")}, func(txn raidstorage.Txn) error {
		return txn.Store(ctx, 0, d.tids[0], []byte(storagetest.Pickled("audited", 1, 3)))
	})
	_, err := raidstorage.Copy(ctx, b.intact, d.m, raidstorage.CopyOptions{})
	b.must(err)
	return b
}

func (b *bank) must(err error) {
	b.t.Helper()
	testutil.Must(b.t, err)
}

// flip changes a bit of f on the first disk.
func (b *bank) flip(f logField) { b.flipOn(0, f) }

func (b *bank) flipOn(disk int, f logField) {
	log, err := os.ReadFile(b.file(disk))
	b.must(err)
	b.corruptFile(disk, f.anchor, f.offset, string([]byte{log[bytes.LastIndex(log, []byte(f.anchor))+f.offset] ^ 8}))
}

// replace rebuilds disk i from nothing.
func (b *bank) replace(i int) error {
	b.disable(mirrorfixture.Name(i))
	b.must(errors.Join(os.Remove(b.file(i)), os.RemoveAll(b.file(i)+".index")))
	return b.m.Recover(b.t.Context(), mirrorfixture.Name(i))
}

func (b *bank) restart() {
	b.t.Helper()
	b.must(b.m.Close())
	b.m = mirrorfixture.Open(b.t, b.cfg)
}

// readsRight reports whether a client of s gets the committed objects, as of each of tids.
func (b *bank) readsRight(s raidstorage.Storage, tids ...raidstorage.TID) bool {
	for _, tid := range tids {
		for oid := range raidstorage.OID(4) {
			want, _ := b.intact.LoadBefore(b.t.Context(), oid, tid+1)
			if got, _ := s.LoadBefore(b.t.Context(), oid, tid+1); got.Serial != want.Serial || !bytes.Equal(got.Data, want.Data) {
				return false
			}
		}
	}
	return true
}

// isRight is like readsRight for the whole history, with its metadata.
func (b *bank) isRight(s raidstorage.Storage) bool {
	metadata := func(s raidstorage.Storage) (text string) {
		for txn, err := range s.Iterate(b.t.Context(), 0, b.tids[4]) {
			if err != nil {
				return err.Error()
			}
			pickle, _, _ := bytes.Cut(txn.Extension, []byte("."))
			text += fmt.Sprintln(txn.TID, txn.User, txn.Description, pickle)
		}
		return text
	}
	return b.readsRight(s, b.tids...) && metadata(s) == metadata(b.intact)
}

func (b *bank) wantRight(name string) {
	b.t.Helper()
	if !b.isRight(b.storage(name)) {
		b.t.Errorf("clients of %s do not read what was committed", name)
	}
}

func (b *bank) warns(kind string) bool {
	return slices.ContainsFunc(b.m.Status().Warnings, func(w raidstorage.Warning) bool { return w.Kind == kind })
}

// wantReported checks that the status and a verification show damage, even after a restart.
func (b *bank) wantReported() {
	b.t.Helper()
	before := b.warns(raidstorage.WarningDamage)
	if b.restart(); !before || !b.warns(raidstorage.WarningDamage) {
		b.t.Errorf("the status has no warning (before the restart: %v)", before)
	}
	b.wantFindings()
}

func (b *bank) wantFindings() {
	b.t.Helper()
	b.repair()
	if report := b.repair(); report.Findings == 0 || !b.warns(raidstorage.WarningDamage) {
		b.t.Errorf("the damage is hidden: %+v, %v", report, b.m.Status().Warnings)
	}
}

// archived backs the mirror up. It must be called in a synctest bubble.
func (b *bank) archived() (*archive.Archive, *archive.Archiver) {
	store := archive.Dir(filepath.Join(b.t.TempDir(), "backup"))
	backup, err := archive.Init(b.t.Context(), store, archive.Options{})
	b.must(err)
	archiver, err := archive.NewArchiver(store, archive.Config{})
	b.must(err)
	ctx, cancel := context.WithTimeout(b.t.Context(), time.Second)
	defer cancel()
	_ = archiver.Run(ctx, archive.Source{Storage: b.m, ID: b.m.Status().Membership.Mirror}) // the caller reads the archive
	return backup, archiver
}

// Without rule V16: a resync gives a damaged record a valid checksum. Once the old disk is replaced too,
// nothing shows that clients read a wrong value.
func TestNoOperationHidesAFlippedBit(t *testing.T) {
	t.Parallel()
	for _, op := range []struct {
		name  string
		disks int
		run   func(*bank, logField)
	}{
		{"resync", 2, func(b *bank, f logField) {
			err := b.replace(1)
			if err != nil && f.framing {
				b.wantInSync("b1")
				return
			}
			b.must(err)
			if b.must(b.replace(0)); !b.isRight(b.m) {
				b.wantReported()
			}
		}},
		{"resync with a backup", 2, func(b *bank, _ logField) {
			b.backup = true
			b.must(b.replace(1))
			b.wantRight("b2")
		}},
		{"resync with another source", 3, func(b *bank, f logField) {
			b.must(b.replace(2))
			b.wantRight("b3")
			b = newBank(newDisks(b.t, 3)) // either source may be read first
			b.flipOn(1, f)
			b.must(b.replace(2))
			b.wantRight("b3")
		}},
		{"verify", 1, func(b *bank, _ logField) {
			if !b.isRight(b.storage("b1")) {
				b.wantFindings()
			}
		}},
		{"repair", 2, func(b *bank, _ logField) {
			if report := b.repair(); report.Findings == report.Repaired {
				b.wantRight("b1")
			}
			b.wantRight("b2")
		}},
		{"pack", 1, func(b *bank, _ logField) {
			for _, gc := range []bool{false, true} {
				_ = b.m.Pack(b.t.Context(), raidstorage.PackOptions{Through: b.tids[4], GC: gc}) // it may refuse
			}
			if _, err := b.m.LoadBefore(b.t.Context(), 2, raidstorage.MaxTID); err != nil {
				b.t.Errorf("the folder is lost: %v", err)
			}
			if !b.readsRight(b.storage("b1"), b.tids[4]) {
				b.wantFindings()
			}
		}},
		{"rewind", 1, func(b *bank, _ logField) {
			time.Sleep(time.Second) // a rewind refuses a time in the future
			if _, err := mirrorfixture.Commit(b.m, 1, storagetest.Pickled("closed")); err != nil {
				return // the damage is evident
			}
			_, err := past.MirrorOf(b.m).Rewind(b.t.Context(), past.RewindOptions{To: b.tids[4]})
			if now, _ := b.m.LoadBefore(b.t.Context(), 1, raidstorage.MaxTID); err == nil && string(now.Data) != account() {
				b.t.Errorf("the rewind has committed %q", now.Data)
			}
		}},
		{"copy", 1, func(b *bank, _ logField) {
			copied := memstorage.New("copy")
			if _, err := raidstorage.Copy(b.t.Context(), copied, b.m, raidstorage.CopyOptions{}); err == nil && !b.isRight(copied) {
				b.t.Error("the copy is wrong")
			}
		}},
		{"backup and restore", 2, func(b *bank, _ logField) {
			backup, _ := b.archived()
			restored := memstorage.New("copy")
			if _, err := backup.Restore(b.t.Context(), restored, archive.Target{}); err != nil || !b.isRight(restored) {
				b.t.Errorf("the restore is wrong (%v)", err)
			}
		}},
		{"salvage", 1, func(b *bank, _ logField) {
			b.must(b.m.Close())
			b.must(errors.Join(os.Rename(b.file(0), b.file(0)+".bad"), os.Remove(b.file(0)+".index")))
			lost := false
			found := func(f filestorage.Finding) { lost = lost || f.Kind == "lost" }
			_, err := filestorage.Recover(b.t.Context(), b.file(0)+".bad", b.file(0), filestorage.InspectOptions{Found: found})
			b.must(err)
			b.cfg.Membership = new(raidstorage.MemoryRegister)
			if b.m = mirrorfixture.Open(b.t, b.cfg); !lost && !b.readsRight(b.m, b.tids...) {
				b.wantFindings()
			}
		}},
	} {
		for _, f := range logFields() {
			t.Run(op.name+"/"+f.name, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					b := newBank(newDisks(t, op.disks))
					b.flip(f)
					op.run(b, f)
				})
			})
		}
	}
}

func TestDamageSurvivesABackendWithoutChecksums(t *testing.T) {
	t.Parallel()
	for name, second := range map[string]func(*disks){
		"ZEO":    func(d *disks) { d.served(1) },
		"memory": func(d *disks) { d.cfg.Backends[1] = memstorage.Backend("b2") },
	} {
		t.Run(name, func(t *testing.T) {
			d := newDisks(t, 2)
			second(d)
			both := d.cfg.Backends
			d.cfg.Backends = both[:1]
			b := newBank(d)
			b.flip(balanceField())
			b.cfg.Backends = both
			b.restart()
			b.must(errors.Join(b.m.Recover(t.Context(), "b2"), b.replace(0)))
			b.wantFindings()
			if report, err := filestorage.Check(t.Context(), b.file(0), filestorage.InspectOptions{Live: true}); err != nil || report.Findings == 0 {
				t.Errorf("the file has no findings (%v)", err)
			}
			if verify(t, b.m, raidstorage.VerifyOptions{AcceptDamage: true}); b.repair().Findings > 0 || b.warns(raidstorage.WarningDamage) {
				t.Error("accepted damage is still reported")
			}
		})
	}
}

func TestReadOfALostBlobShowsInTheStatus(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := &bank{disks: newDisks(t, 2)}
		b.fill()
		b.must(errors.Join(os.Remove(b.blob(0)), os.Remove(b.blob(1))))
		for _, oid := range []raidstorage.OID{3, 4} { // only 4 ever had a blob
			_, err := b.m.OpenBlob(t.Context(), oid, b.tids[oid+1])
			synctest.Wait()
			if b.restart(); err == nil || b.warns(raidstorage.WarningBlobsMissing) != (oid == 4) {
				t.Errorf("object %v: %v; warnings: %v", oid, err, b.m.Status().Warnings)
			}
		}
	})
}

func TestLoadsAvoidKnownDamage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newBank(newDisks(t, 2))
		b.backup = true
		b.flip(balanceField())
		b.must(b.replace(1))
		for _, when := range []string{"the resync", "a restart"} {
			for range 4 { // the backends take turns
				if rev, err := b.m.LoadBefore(t.Context(), 1, raidstorage.MaxTID); string(rev.Data) != account() {
					t.Errorf("after %s, a client reads %q (%v)", when, rev.Data, err)
				}
			}
			b.restart()
		}
	})
}

func TestLoadsFindTheOnlyIntactBackend(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newBank(newDisks(t, 3))
		b.disable("b3")
		b.flip(balanceField())
		b.must(b.replace(1)) // copies the damage
		b.must(b.m.Recover(t.Context(), "b3"))
		for _, when := range []string{"the resync", "a restart"} {
			synctest.Wait()
			b.wantInSync("b1", "b2", "b3")
			for range 6 { // the backends take turns
				if rev, err := b.m.LoadBefore(t.Context(), 1, raidstorage.MaxTID); string(rev.Data) != account() {
					t.Errorf("after %s, a client reads %q (%v)", when, rev.Data, err)
				}
			}
			if warnings := fmt.Sprint(b.m.Status().Warnings); !strings.Contains(warnings, "backend b1 and backend b2") {
				t.Errorf("after %s, the warnings are %s", when, warnings)
			}
			b.restart()
		}
	})
}

// An operator checks the objects of a damaged transaction before accepting it.
func TestRecordCacheDoesNotHideReportedDamage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newBank(newDisks(t, 1))
		load := func() string {
			rev, err := b.m.LoadBefore(t.Context(), 1, raidstorage.MaxTID)
			b.must(err)
			return string(rev.Data)
		}
		load()
		if b.flip(balanceField()); load() != account() {
			t.Fatal("the record was not cached")
		}
		b.repair()
		checked := load()
		verify(t, b.m, raidstorage.VerifyOptions{AcceptDamage: true})
		if b.restart(); load() != checked {
			t.Errorf("the operator saw %q, but has accepted %q", checked, load())
		}
	})
}
