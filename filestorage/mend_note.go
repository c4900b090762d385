package filestorage

import (
	"bytes"
	"crypto/sha256"
	"fmt"

	"github.com/zeoraid/raidstorage/storage"
)

// repairJournal is what a record held and what it is to hold. Its file is readable for
// people: a few lines, an empty one, the damaged bytes, the good bytes, and a SHA-256 of
// all that.
type repairJournal struct {
	oid     storage.OID
	tid     storage.TID
	offset  int64 // of the record
	damaged []byte
	good    []byte
}

const (
	journalFormat = "A damaged record of a FileStorage. Its data of then and the data of now follow.\n" +
		"oid %016x\ntid %016x\noffset %d\nlength %d\nthen SHA-256 %x\nnow SHA-256 %x\n\n"
	maxJournalHeader = 1 << 10
)

func (n *repairJournal) data() int64 { return n.offset + recordHeaderLen }

// span returns where the bytes that differ begin and end.
func (n *repairJournal) span() (first, last int) {
	for n.damaged[first] == n.good[first] {
		first++
	}
	last = len(n.good)
	for n.damaged[last-1] == n.good[last-1] {
		last--
	}
	return first, last
}

func (n *repairJournal) header() string {
	return fmt.Sprintf(journalFormat, uint64(n.oid), uint64(n.tid), n.offset, len(n.good), sha256.Sum256(n.damaged), sha256.Sum256(n.good))
}

func (n *repairJournal) bytes() []byte {
	b := append([]byte(n.header()), n.damaged...)
	b = append(b, n.good...)
	sum := sha256.Sum256(b)
	return append(b, sum[:]...)
}

// parseJournal reads what bytes wrote. It returns false unless all of it is there.
func parseJournal(b []byte) (*repairJournal, bool) {
	if len(b) < sha256.Size {
		return nil, false
	}
	all, sum := b[:len(b)-sha256.Size], b[len(b)-sha256.Size:]
	if want := sha256.Sum256(all); !bytes.Equal(sum, want[:]) {
		return nil, false
	}
	end := bytes.Index(all[:min(len(all), maxJournalHeader)], []byte("\n\n"))
	if end < 0 {
		return nil, false
	}
	head, rest := all[:end+2], all[end+2:]
	var oid, tid uint64
	var length int
	var then, now []byte
	n := &repairJournal{}
	if _, err := fmt.Sscanf(string(head), journalFormat, &oid, &tid, &n.offset, &length, &then, &now); err != nil {
		return nil, false
	}
	if length < 1 || len(rest)%2 != 0 || len(rest)/2 != length {
		return nil, false
	}
	n.oid, n.tid = storage.OID(oid), storage.TID(tid)
	n.damaged, n.good = rest[:length], rest[length:]
	return n, n.header() == string(head)
}
