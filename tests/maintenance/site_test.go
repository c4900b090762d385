//go:build linux

package maintenance

import (
	"bufio"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"os"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// Each transaction adds an item and its parts to a tree of folders, and rewrites some older parts, as a
// catalog does. Every tenth item becomes garbage.
const (
	partsPerItem = 19
	rewrites     = 8
	folderSize   = 30
	folderDepth  = 5
	meanText     = 150
)

// site writes a Data.fs as Python would, without checksums. Commits would take longer than the benchmark.
type site struct {
	random  *rand.Rand
	text    []byte
	pos     uint64
	tid     storage.TID
	txn     []byte
	index   []uint64 // positions by oid
	folders [folderDepth]folder
	parts   []uint64 // the first part of each reachable item
}

type folder struct {
	oid      uint64
	children []uint64
}

func tidOfItem(i int) storage.TID {
	return storage.TIDFromTime(time.Date(2020, 1, 1, 0, 0, 10*i, 0, time.UTC))
}

func writeSite(path string, objects int) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	s := &site{random: rand.New(rand.NewPCG(1, 2)), text: make([]byte, 1<<20), pos: 4, index: []uint64{0}}
	for i := range s.text {
		s.text[i] = 'a' + byte(s.random.IntN(16))
	}
	out := bufio.NewWriterSize(f, 1<<20)
	out.WriteString("FS30")
	for i := range objects / (partsPerItem + 1) {
		s.tid = tidOfItem(i)
		s.txn = append(appendNumbers(s.txn[:0], uint64(s.tid), 0), " \x00\x06\x00\x05\x00\x00editor/edit"...)
		s.addItem(i)
		length := uint64(len(s.txn))
		binary.BigEndian.PutUint64(s.txn[8:], length)
		out.Write(appendNumbers(s.txn, length))
		s.pos += length + 8
	}
	return errors.Join(out.Flush(), f.Sync(), f.Close())
}

func (s *site) addItem(n int) {
	for range min(rewrites, len(s.parts)) {
		if oid := s.parts[s.random.IntN(len(s.parts))] + s.random.Uint64N(partsPerItem); s.index[oid] < s.pos {
			s.store(oid, s.someText(), nil)
		}
	}
	var parts [partsPerItem]uint64
	for i := range parts {
		parts[i] = s.newOID()
		s.store(parts[i], s.someText(), nil)
	}
	item := s.newOID()
	s.store(item, nil, parts[:])
	if n%10 != 8 {
		s.parts = append(s.parts, parts[0])
	}
	if leaf := &s.folders[folderDepth-1]; n%10 == 9 {
		leaf.children = leaf.children[:len(leaf.children)-1]
	}
	s.link(folderDepth-1, item)
}

func (s *site) someText() []byte {
	return s.text[s.random.IntN(len(s.text)-2*meanText):][:s.random.IntN(2*meanText+1)]
}

func (s *site) newOID() uint64 {
	s.index = append(s.index, 0)
	return uint64(len(s.index) - 1)
}

// link adds a child to the newest folder of a level, or to a new one if that is full.
func (s *site) link(level int, child uint64) {
	f := &s.folders[level]
	if level > 0 && (f.oid == 0 || len(f.children) == folderSize) {
		*f = folder{oid: s.newOID()}
		s.link(level-1, f.oid)
	}
	f.children = append(f.children, child)
	s.store(f.oid, nil, f.children)
}

func (s *site) store(oid uint64, text []byte, refs []uint64) {
	pos := s.pos + uint64(len(s.txn))
	header := appendNumbers(append(appendNumbers(s.txn, oid, uint64(s.tid), s.index[oid], s.pos), 0, 0), 0)
	s.txn, s.index[oid] = appendMapping(header, text, refs), pos
	binary.BigEndian.PutUint64(s.txn[len(header)-8:], uint64(len(s.txn)-len(header)))
}

// appendMapping appends the record of a PersistentMapping.
func appendMapping(b, text []byte, refs []uint64) []byte {
	b = append(b, "\x80\x03cpersistent.mapping\nPersistentMapping\n.\x80\x03}X\x04\x00\x00\x00data}(NB"...)
	b = append(binary.LittleEndian.AppendUint32(b, uint32(len(text))), text...)
	for key, oid := range refs {
		b = append(appendNumbers(append(b, 'K', byte(key), 'C', 8), oid), 'Q')
	}
	return append(b, "us."...)
}

func appendNumbers(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return b
}
