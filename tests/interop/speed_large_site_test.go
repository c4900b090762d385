//go:build interop && compare

package interop_test

import (
	"bufio"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/storage"
)

// The shape of a large site. Each transaction adds one document, and changes some parts of older
// ones at random, as a catalog does. The documents are the leaves of a tree of folders.
const (
	documentObjects = 20 // the document, its blob if it has one, and its other parts
	changedParts    = 8
	folderEntries   = 32
	folderLevels    = 5
	garbageEvery    = 10 // such documents are in no folder
	objectsPerBlob  = 150
	blobBytes       = 4 << 10
	meanTextBytes   = 150
)

// siteShape selects a variant of the site.
type siteShape struct {
	onlyBlobs bool // all parts of a document are blobs, and never change
	packed    bool // the transactions that are older than a week have the status of packed ones
	summed    bool // the file and the blobs have checksums
}

// largeSite writes the file format directly, because committing millions of transactions would take
// longer than all measurements.
type largeSite struct {
	siteShape
	dir       string
	status    storage.TxnStatus
	blobs     int
	random    *rand.Rand
	text      []byte
	folders   [folderLevels]int // the first oid of each level; the last level is the root
	documents int               // the first oid of the first document
	positions []uint64          // by oid
	out       *bufio.Writer
	end       uint64
	tid       storage.TID
	txn       []byte
}

// writeLargeSite creates Data.fs, its index and blobs in dir. The first three quarters of the log
// are older than a week, and the rest is newer.
func writeLargeSite(t *testing.T, dir string, objects int, shape siteShape) (blobs int) {
	t.Helper()
	count := objects / documentObjects
	s := &largeSite{dir: dir, siteShape: shape, random: rand.New(rand.NewPCG(1, 1)), text: make([]byte, 4<<20), end: 4}
	for i := range s.text {
		s.text[i] = byte('a' + s.random.IntN(26))
	}
	for level := folderLevels - 1; level >= 0; level-- {
		s.folders[level] = s.documents
		s.documents += (count-1)/documentsBelow(level+1) + 1
	}
	s.positions = make([]uint64, s.documents+count*documentObjects)

	path := filepath.Join(dir, "Data.fs")
	f, err := os.Create(path)
	if err = errors.Join(err, os.Mkdir(dir+"/blobs", 0o700), os.WriteFile(dir+"/blobs/"+blobdir.Marker, []byte(blobdir.Bushy), 0o600)); err != nil {
		t.Fatal(err)
	}
	s.out = bufio.NewWriterSize(f, 1<<20)
	s.out.WriteString("FS30")
	const day = 24 * time.Hour
	now, old := time.Now(), count*3/4
	for n := range count {
		age := time.Hour + 6*day/time.Duration(count-old)*time.Duration(count-n)
		if s.status = storage.StatusNormal; n < old && s.packed {
			s.status = storage.StatusPacked
		}
		if n < old {
			age = 8*day + 1000*day/time.Duration(old)*time.Duration(old-n)
		}
		if err := s.commit(n, now.Add(-age), n == count-1); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(s.out.Flush(), f.Close()); err != nil {
		t.Fatal(err)
	}
	indexed, err := filestorage.Open(t.Context(), path, filestorage.Options{})
	if err == nil {
		err = indexed.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
	return s.blobs
}

// documentsBelow returns the capacity of an entry in a folder of this level.
func documentsBelow(level int) int {
	n := 1
	for range level {
		n *= folderEntries
	}
	return n
}

func (s *largeSite) document(n int) int { return s.documents + n*documentObjects }

// commit writes the transaction that adds document n.
func (s *largeSite) commit(n int, at time.Time, last bool) error {
	s.tid = storage.NextTID(at, s.tid)
	s.txn = append(binary.BigEndian.AppendUint64(s.txn[:0], uint64(s.tid)), "-length- \x00\x05\x00\x05\x00\x00admin/edit"...)
	for range min(n, changedParts) {
		older := s.random.IntN(n)
		if oid := s.document(older) + 2 + s.random.IntN(documentObjects-2); !s.onlyBlobs && !isGarbage(older) && s.positions[oid] < s.end {
			s.store(oid, mappingRecord(s.someText(), nil))
		}
	}
	var parts []int
	for oid := s.document(n) + 1; oid < s.document(n+1); oid++ {
		if s.onlyBlobs || len(parts) == 0 && n*documentObjects%objectsPerBlob < documentObjects {
			if err := s.storeBlob(oid); err != nil {
				return err
			}
		} else {
			s.store(oid, mappingRecord(s.someText(), nil))
		}
		parts = append(parts, oid)
	}
	s.store(s.document(n), mappingRecord(nil, parts))
	if n%folderEntries == 0 || n%folderEntries == folderEntries-1 || last {
		s.storeFolders(n)
	}
	length := uint64(len(s.txn))
	binary.BigEndian.PutUint64(s.txn[8:], length)
	s.txn[16] = byte(s.status)
	s.end += length + 8
	_, err := s.out.Write(binary.BigEndian.AppendUint64(s.txn, length))
	return err
}

func isGarbage(document int) bool { return document%garbageEvery == garbageEvery-1 }

// storeFolders rewrites the folders from the root to document n.
func (s *largeSite) storeFolders(n int) {
	for level := range folderLevels {
		newest := n / documentsBelow(level)
		var entries []int
		for i := newest - newest%folderEntries; i <= newest; i++ {
			if level > 0 {
				entries = append(entries, s.folders[level-1]+i)
			} else if !isGarbage(i) {
				entries = append(entries, s.document(i))
			}
		}
		s.store(s.folders[level]+newest/folderEntries, mappingRecord(nil, entries))
	}
}

func (s *largeSite) store(oid int, data []byte) {
	position := s.end + uint64(len(s.txn))
	for _, field := range []uint64{uint64(oid), uint64(s.tid), s.positions[oid], s.end} {
		s.txn = binary.BigEndian.AppendUint64(s.txn, field)
	}
	s.txn = append(binary.BigEndian.AppendUint64(append(s.txn, 0, 0), uint64(len(data))), data...)
	s.positions[oid] = position
}

func (s *largeSite) storeBlob(oid int) error {
	s.blobs++
	s.store(oid, []byte("\x80\x03cZODB.blob\nBlob\n.\x80\x03N."))
	path := filepath.Join(s.dir, "blobs", blobdir.File(blobdir.Bushy, storage.OID(oid), s.tid))
	return errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, s.textOf(blobBytes), 0o400))
}

func (s *largeSite) someText() []byte { return s.textOf(s.random.IntN(2 * meanTextBytes)) }

func (s *largeSite) textOf(n int) []byte { return s.text[s.random.IntN(len(s.text)-n):][:n] }

// mappingRecord returns a PersistentMapping with the items {None: text, 0: reference, ...}.
func mappingRecord(text []byte, references []int) []byte {
	b := append(make([]byte, 0, 128+len(text)+13*len(references)), "\x80\x03cpersistent.mapping\nPersistentMapping\n.\x80\x03}X\x04\x00\x00\x00data}(NX"...)
	b = append(binary.LittleEndian.AppendUint32(b, uint32(len(text))), text...)
	for key, oid := range references {
		b = append(binary.BigEndian.AppendUint64(append(b, 'K', byte(key), 'C', 8), uint64(oid)), 'Q')
	}
	return append(b, "us."...)
}
