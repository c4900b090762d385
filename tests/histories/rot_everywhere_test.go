package histories_test

import (
	"bytes"
	"context"
	"iter"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// rotRecordHeader is the length of the header that precedes a record's data.
const rotRecordHeader = 42

// rotSlowPeers lets time pass in a search for an intact copy. A backend remembers a failed search in proportion to
// its duration, and would otherwise repeat it for each read.
type rotSlowPeers struct{ heal.Peers }

func (p rotSlowPeers) Sources(ctx context.Context) iter.Seq2[heal.Source, error] {
	time.Sleep(100 * time.Millisecond)
	return p.Peers.Sources(ctx)
}

// damageEverywhere damages one record or blob alike on all backends. Reads may then fail, but none may return wrong
// bytes, whether from the mirror, from a backend that is filled afterwards, or from a file alone.
func (r *rotRun) damageEverywhere() {
	r.slowPeers = true
	r.start()
	if slices.ContainsFunc(r.m.Status().Backends, func(b raidstorage.BackendStatus) bool { return b.Checked == nil || *b.Checked < 1 }) {
		r.adopt()
	}
	r.settle()
	isWellFormed, mayRestart := true, true
	if r.oneIn(3) {
		r.spoilBlobEverywhere()
	} else {
		oid := raidstorage.OID(rotBlobs + 1 + r.rng.IntN(rotReachable-rotBlobs))
		rev, err := raidstorage.Load(r.ctx, r.model, oid)
		r.must("load from the model", err)
		isWellFormed = r.spoilRecordEverywhere(rev)
		mayRestart = isWellFormed && !r.isAtEndOfLog(rev.Data) // a start compares those with their fingerprints
	}
	if mayRestart && r.oneIn(2) {
		r.reopen()
	}
	r.readRightOrNothing(r.m)
	if isWellFormed {
		r.fillWithDamage()
		r.readRightOrNothing(r.m)
	}
	r.must("close", r.m.Close())
	r.m = nil
	r.note("open %s alone", r.names[0])
	s, err := filestorage.Open(r.ctx, r.file(r.names[0]), filestorage.Options{BlobDir: r.blobDir(r.names[0]), ReadOnly: r.oneIn(2)})
	if err != nil && !isWellFormed {
		return
	}
	r.must("open alone", err)
	defer s.Close()
	r.readRightOrNothing(s)
}

// isAtEndOfLog reports whether the first or the last transaction has a record with data.
func (r *rotRun) isAtEndOfLog(data []byte) bool {
	log, err := r.log(r.model)
	r.must("read the model", err)
	records := slices.Concat(log[0].Records, log[len(log)-1].Records)
	return slices.ContainsFunc(records, func(rec storagetest.LogRecord) bool { return rec.Data == string(data) })
}

// reopen is restart for a mirror that has warnings.
func (r *rotRun) reopen() {
	r.must("close", r.m.Close())
	r.must("start", r.tryStart())
}

// fillWithDamage adds a backend, which gets the damage with its mark.
func (r *rotRun) fillWithDamage() {
	r.note("fill marked")
	r.must("mkdir", os.Mkdir(filepath.Join(r.dir, "marked"), 0o700))
	r.must("add", r.m.Add(r.ctx, r.backend("marked")))
	r.awaitOptimal()
	synctest.Wait()
}

// spoilRecordEverywhere flips a bit in the record with the data of rev, and reports whether it has spared the header.
func (r *rotRun) spoilRecordEverywhere(rev raidstorage.Revision) bool {
	at, bit := r.rng.IntN(len(rev.Data)), byte(1)<<r.rng.IntN(8)
	if r.oneIn(3) {
		at = -1 - r.rng.IntN(rotRecordHeader)
	}
	r.note("DAMAGE: flip at %d of the data of %v, everywhere", at, rev.Serial)
	for _, name := range r.names {
		r.rewrite(r.file(name), func(data []byte) []byte {
			data[bytes.LastIndex(data, rev.Data)+at] ^= bit
			return data
		})
	}
	return at >= 0
}

func (r *rotRun) spoilBlobEverywhere() {
	first := r.blobDir(r.names[0])
	blobs, err := filepath.Glob(first + strings.Repeat("/0x00", 7) + "/*/*.blob")
	r.must("list the blobs", err)
	blob, at, cut := strings.TrimPrefix(rotPick(r, blobs...), first), r.rng.Int(), r.oneIn(2)
	r.note("DAMAGE: %s everywhere; cut: %v", blob, cut)
	for _, name := range r.names {
		r.rewrite(r.blobDir(name)+blob, func(data []byte) []byte {
			if cut { // at any other length, it would count as a person's change
				return data[:at%len(data)/rotSector*rotSector]
			}
			data[at%len(data)] ^= 1
			return data
		})
	}
}

// readRightOrNothing checks that each read of s fails, or has the result of the model.
func (r *rotRun) readRightOrNothing(s raidstorage.Storage) {
	r.note("read what is left of %s", s.Name())
	for oid := range raidstorage.OID(rotObjects) {
		for _, tid := range r.tids {
			r.loadRightOrNothing(s, oid, tid+1)
		}
	}
	for rec, err := range s.(storage.RecordIterator).CurrentRecords(r.ctx, 0) {
		if err != nil {
			break
		}
		r.wantRecord("current records", rec)
	}
	if last := len(r.tids) - 1; last > 0 {
		for txn, err := range (rotFeed{s}).Iterate(r.ctx, r.tids[1], r.tids[last]) {
			if err != nil {
				return
			}
			for rec, err := range txn.Records {
				if err != nil {
					return
				}
				r.wantRecord("feed", rec)
			}
		}
	}
}

func (r *rotRun) loadRightOrNothing(s raidstorage.Storage, oid raidstorage.OID, before raidstorage.TID) {
	got, err := s.LoadBefore(r.ctx, oid, before)
	if err != nil && !rotIsAbsent(err) {
		r.totals.refusals.Add(1)
		return
	}
	if want, _ := r.model.LoadBefore(r.ctx, oid, before); !reflect.DeepEqual(got, want) {
		r.fatalf("object %v before %v is %.80q of %v, want %.80q of %v", oid, before, got.Data, got.Serial, want.Data, want.Serial)
	}
	if string(got.Data) != rotBlobRecord {
		return
	}
	want, err := mirrorfixture.ReadBlob(r.model.OpenBlob(r.ctx, oid, got.Serial))
	r.must("blob of the model", err)
	if blob, err := mirrorfixture.ReadBlob(s.(storage.BlobLoader).OpenBlob(r.ctx, oid, got.Serial)); err == nil && blob != want {
		r.fatalf("the blob of object %v at %v is wrong", oid, got.Serial)
	}
}

func (r *rotRun) wantRecord(what string, rec raidstorage.Record) {
	if want, _ := r.model.LoadBefore(r.ctx, rec.OID, rec.TID+1); !bytes.Equal(rec.Data, want.Data) {
		r.fatalf("%s: object %v at %v is %.80q, want %.80q", what, rec.OID, rec.TID, rec.Data, want.Data)
	}
}
