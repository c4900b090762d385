//go:build long

package mirrortests

import (
	"bytes"
	"errors"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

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
