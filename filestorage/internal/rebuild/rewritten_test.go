package rebuild_test

import (
	"bytes"
	"encoding/binary"
	"os"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/logtest"
	"github.com/zeoraid/raidstorage/filestorage/internal/rebuild"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
	"github.com/zeoraid/raidstorage/storage"
)

// Rule Q9: the records equal those of the other copy, but no conversion breaks a pointer.
func TestWrongPointerInACopiedLogIsRepaired(t *testing.T) {
	t.Parallel()
	l := logtest.New(t, filestorage.NoSync)
	for _, oid := range []storage.OID{1, 1, 1, 2} {
		filefixture.Put(t, l.Storage, oid, "balance")
	}
	filefixture.Put(t, l.Storage, 9, region[:9000])
	l.Replica()
	l.Restart(func() { l.Must(os.Chtimes(l.Path, longAgo, longAgo)) })
	good := filefixture.Read(t, l.Path)
	records := filefixture.OffsetsOf(good).Records
	for name, c := range map[string]struct{ record, prev int }{
		"to nothing":          {records[3][0], 0},
		"to an older record":  {records[3][0], records[1][0]},
		"to another object's": {records[4][0], records[3][0]},
	} {
		l.Write(c.record+filefixture.InRecPrev, binary.BigEndian.AppendUint64(nil, uint64(c.prev)))
		if _, err := l.Contents(); err != nil || !bytes.Equal(filefixture.Read(t, l.Path), good) {
			t.Fatalf("a pointer %s was not repaired: %v", name, err)
		}
	}
}

func TestCopiedLogThatAnIntactCopyAgreesWithCountsAsRewritten(t *testing.T) {
	t.Parallel()
	l, other := logtest.New(t, filestorage.NoSync), logtest.New(t, filestorage.NoSync)
	l.PutAccounts()
	l.Restart(func() { l.Rot("first"); l.Must(os.Chtimes(l.Path, longAgo, longAgo)) })
	other.Restart(func() { filefixture.Write(t, other.Path, filefixture.Read(t, l.Path)) })
	l.Copies = []*filestorage.Storage{other.Storage}
	if _, err := l.Contents(); err == nil {
		t.Error("the storage continues with the sums and the index of the earlier log")
	}
	if l.Restart(func() {}); !l.Coverage().Rewritten {
		t.Errorf("coverage %+v", l.Coverage())
	}
}

func TestIndexFromADamagedStatusEndsWithItsRepair(t *testing.T) {
	t.Parallel()
	l, _ := accounts(t)
	filefixture.Put(t, l.Storage, 1, "newer balance")
	other := l.Replica()
	l.Copies = nil
	l.Restart(func() {
		l.Write(filefixture.OffsetsOf(filefixture.Read(t, l.Path)).Txn[5]+filefixture.InTxnStatus, []byte("u"))
		filefixture.Remove(t, l.Path+".index")
	})
	l.Copies = append(l.Copies, other.Storage)
	if l.Check(t.Context()) == nil {
		t.Error("a mirror would keep reading the old revision")
	}
	l.Restart(func() {})
	l.WantData(1, "newer balance")
}

// A resync from that copy would replace one damage with another.
func TestCopyWithTheDamageMarkIsNoReasonForAResync(t *testing.T) {
	t.Parallel()
	damaged, l := accounts(t)
	damaged.Copies = nil
	damaged.Rot("first")
	l.Copies = []*filestorage.Storage{damaged.Replica().Storage}
	l.Write(bytes.Index(filefixture.Read(t, l.Path), []byte("first")), []byte("?"))
	l.WantDamaged(1, "?irst balance")
	wantOutcomes(l, heal.Lost)
}

func TestNeitherDamageNorAWrongIndexPassesForAMovedRecord(t *testing.T) {
	t.Parallel()
	for _, isDamaged := range []bool{true, false} {
		l, _ := accounts(t)
		l.Must(l.Close())
		entry := oidindex.Entry{OID: 1, Pos: int64(filefixture.OffsetsOf(filefixture.Read(t, l.Path)).Records[2][0])}
		if isDamaged {
			l.Rot("first")
		} else {
			entry.Pos++
		}
		log := logfile.New(l.Path, true, diskguard.NoTimeout)
		defer log.Close()
		f, size, err := log.Open(logfile.OpenOptions{})
		l.Must(err)
		if l.Must(f.LoadSums(bytes.NewReader(filefixture.Read(t, l.Path+".sums")))); rebuild.HasMovedRecord(t.Context(), f, entry, size) {
			t.Errorf("damaged: %t; the sums would be dropped", isDamaged)
		}
	}
}

func TestCopyWithOtherMetadataDoesNotShowARewrite(t *testing.T) {
	t.Parallel()
	described := func(text string) *logtest.Log {
		l := logtest.New(t, filestorage.NoSync)
		filefixture.Commit(t, l.Storage, storage.Meta{TID: 1000, Description: []byte(text)}, func(txn storage.Txn) error {
			return txn.Store(t.Context(), 1, 0, []byte(region[:9000]))
		})
		return l
	}
	l := described("mine")
	l.Restart(func() { l.Rot("mine"); l.Must(os.Chtimes(l.Path, longAgo, longAgo)) })
	l.Copies = []*filestorage.Storage{described("else").Storage}
	_, _ = l.Contents() // no copy can repair it
	if l.Copies = nil; l.Close() != nil || l.Open() != nil || l.Coverage().Rewritten {
		t.Error("the damaged log has lost its sums")
	}
}
