package storagetest

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/storage"
)

// The data of [RunMirrored], its checks, and the damage to its files.

// expected is what a pair must hold.
type expected struct {
	round   storage.OID // the number of calls of writeHistory
	objects map[storage.OID]object
	garbage []storage.OID
}

// object is the current revision of an object. The zero value means that it does not exist.
type object struct {
	serial       storage.TID
	record, blob string
}

// lasting is an object that is written once. Without it, a pack would leave no transaction by which to recognize a backend.
const lasting storage.OID = 2

// blobText fills every blob, and shows whether its file was transformed.
const blobText = "the contents of a blob "

// writeHistory commits a round of all kinds of changes that the mirror supports. The root refers to the objects of the round,
// so those of the previous round become garbage.
func (p *pair) writeHistory() {
	d := &p.data
	d.round++
	if d.objects == nil {
		d.objects = make(map[storage.OID]object)
	}
	d.garbage = nil
	for oid := range d.objects {
		if oid != 0 && oid != lasting {
			d.garbage = append(d.garbage, oid)
		}
	}
	folder := 10 * d.round
	page := 10*d.round + 1
	file := 10*d.round + 2
	deleted := 10*d.round + 3
	version := func(n int) map[storage.OID]object {
		text := fmt.Sprint("page ", page, " version ", n)
		changes := map[storage.OID]object{page: {record: Pickled(text)}, file: {record: Pickled("no blob")}}
		if p.can.Has(BlobLoader) {
			changes[file] = object{record: blobRecord, blob: strings.Repeat(blobText, 200) + fmt.Sprint(file, n)}
		}
		return changes
	}
	first := version(1)
	first[0], first[folder] = object{record: Pickled("root", lasting, folder)}, object{record: Pickled("folder", page, file)}
	first[deleted] = object{record: Pickled("to be deleted")}
	if d.round == 1 {
		first[lasting] = object{record: Pickled("lasting")}
	}
	p.commit(first)
	second := version(2)
	second[deleted] = object{}
	p.commit(second)
	if p.can.Has(Undoer) {
		mistake := p.commit(version(3))
		tid, err := transact(p.ctx, p.mirror, storage.Meta{}, func(txn storage.Txn) error { return storage.Undo(p.ctx, txn, mistake) })
		p.must("Undo", err)
		d.apply(version(2), tid)
	}
}

// writeLargeRecord commits a record that is much larger than the rest of the log, even if it is compressed.
func (p *pair) writeLargeRecord() {
	noise := make([]byte, 30000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise) // it never fails
	p.commit(map[storage.OID]object{1: {record: Pickled(fmt.Sprintf("%x", noise))}})
}

func (p *pair) commit(changes map[storage.OID]object) storage.TID {
	meta := storage.Meta{User: []byte("user"), Description: []byte("description"), Extension: []byte("}q\x00.")}
	tid, err := transact(p.ctx, p.mirror, meta, func(txn storage.Txn) (err error) {
		for oid, o := range changes {
			switch serial := p.data.objects[oid].serial; {
			case o.record == "":
				err = errors.Join(err, txn.Delete(p.ctx, oid, serial))
			case o.blob == "":
				err = errors.Join(err, txn.Store(p.ctx, oid, serial, []byte(o.record)))
			default:
				err = errors.Join(err, storage.StoreBlob(p.ctx, txn, oid, serial, []byte(o.record), strings.NewReader(o.blob)))
			}
		}
		return err
	})
	p.must("commit", err)
	p.data.apply(changes, tid)
	return tid
}

func (d *expected) apply(changes map[storage.OID]object, tid storage.TID) {
	for oid, o := range changes {
		if o.record != "" {
			o.serial = tid
		}
		d.objects[oid] = o
	}
}

// pack removes the old revisions and the garbage.
func (p *pair) pack() {
	// A backend that finds its own garbage can be packed to the end only if the log ends with the root (rule K6).
	last := p.commit(map[storage.OID]object{0: p.data.objects[0]})
	p.must("Pack with GC", p.mirror.Pack(p.ctx, storage.PackOptions{Through: last, GC: true}))
	for _, oid := range p.data.garbage {
		p.data.objects[oid] = object{}
	}
}

// checkData reads every object of s in all ways that s supports.
func (p *pair) checkData(who string, s storage.Storage) {
	p.Helper()
	log, err := Log(p.ctx, s)
	p.must(who+": Iterate", err)
	logged := make(map[storage.OID]object)
	for _, txn := range log {
		for _, r := range txn.Records {
			logged[r.OID] = object{}
			if !r.Deleted {
				logged[r.OID] = object{r.TID, r.Data, r.Blob}
			}
		}
	}
	for oid, want := range p.data.objects {
		rev, err := storage.Load(p.ctx, s, oid)
		if !errtype.Is[*storage.NotFoundError](err) {
			p.must(who+": LoadBefore", err)
		}
		p.wantObject(who+": LoadBefore", oid, object{rev.Serial, string(rev.Data), want.blob}, want)
		if want.blob != "" {
			blob, err := readBlob(storage.Forwarder{Inner: s}.OpenBlob(p.ctx, oid, want.serial))
			p.must(who+": OpenBlob", err)
			p.wantObject(who+": OpenBlob", oid, object{want.serial, want.record, string(blob)}, want)
		}
		p.wantObject(who+": Iterate", oid, logged[oid], want)
	}
	if !p.can.Has(RecordIterator) {
		return
	}
	for r, err := range (storage.Forwarder{Inner: s}).CurrentRecords(p.ctx, 0) {
		p.must(who+": CurrentRecords", err)
		want := p.data.objects[r.OID]
		got := object{r.TID, string(r.Data), want.blob}
		if r.OpenBlob != nil { // it is optional here
			blob, err := readBlob(r.OpenBlob(p.ctx))
			p.must(who+": CurrentRecords", err)
			got.blob = string(blob)
		}
		p.wantObject(who+": CurrentRecords", r.OID, got, want)
	}
}

func (p *pair) wantObject(method string, oid storage.OID, got, want object) {
	p.Helper()
	if got != want {
		p.Fatalf("%s returns %v for object %v, want %v", method, got, oid, want)
	}
}

func (o object) String() string {
	if o.record == "" {
		return "nothing"
	}
	return fmt.Sprintf("the record %.80q of transaction %v with the blob %.30q of %d bytes", o.record, o.serial, o.blob, len(o.blob))
}

func (p *pair) findFiles(dir string, matches func(path string) bool) (paths []string) {
	p.must("list the backend's files", filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() && matches(path) {
			paths = append(paths, path)
		}
		return err
	}))
	return paths
}

func isBlobFile(path string) bool {
	inObjectDir := strings.HasPrefix(filepath.Base(filepath.Dir(path)), "0x")
	return inObjectDir && filepath.Ext(path) == ".blob"
}

func isDataFile(path string) bool {
	contents, _ := os.ReadFile(path)
	return bytes.HasPrefix(contents, []byte("FS30"))
}

// anyShowsBlob reports whether one of the files has the contents of a blob as they were committed.
func anyShowsBlob(paths []string) bool {
	for _, path := range paths {
		if contents, _ := os.ReadFile(path); bytes.Contains(contents, []byte(blobText+blobText)) {
			return true
		}
	}
	return false
}

// flipMiddleBit damages a file as a disk would, without changing its time or its permissions.
func flipMiddleBit(path string) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if err := os.Chmod(path, 0o600); err != nil { // blobs are read-only
		return err
	}
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	var b [1]byte
	if _, err = f.ReadAt(b[:], info.Size()/2); err == nil {
		_, err = f.WriteAt([]byte{b[0] ^ 1}, info.Size()/2)
	}
	return errors.Join(err, f.Close(), os.Chmod(path, info.Mode()), os.Chtimes(path, info.ModTime(), info.ModTime()))
}
