package blobstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/storage"
)

// A blob without an intact copy is served as it is, so a resync copies it, and computes sums for the damage. Two
// things keep that copy from hiding it (rule V16). The source remembers the damaged contents, which no other copy
// can then confirm. And the target inherits the sums of the source. Both then mark those contents as
// copied, so that their agreement is not taken for a deliberate change (rule Q8).

// lostBit, which no tid has, marks the table's entries for damaged contents.
const lostBit storage.TID = 1 << 63

func (n Name) lost() Name { return Name{n.OID, n.TID | lostBit} }

// recallLoss sets r.knownLost and r.knownCopied.
func (r *rebuild) recallLoss(ctx context.Context) error {
	lost, err := onDisk(ctx, r.s, func() (*sums, error) { return r.s.dir.table.get(r.f.name.lost()), nil }, nil)
	r.knownLost = r.have.equal(lost)
	r.knownCopied = r.knownLost && lost.is(copied)
	return err
}

// recordLoss durably notes the damaged contents, before anyone can copy them.
func (r *rebuild) recordLoss(ctx context.Context) error {
	if r.knownLost || r.readError || r.disputed {
		return nil
	}
	table := r.s.dir.table
	return r.s.ifUnchanged(ctx, r.f, func() error {
		table.report(errors.Join(table.put(r.f.name.lost(), &r.have), table.sync()))
		return nil
	})
}

// inheritance is the content of heal.Fault.Sums. It passes between hosts.
type inheritance struct {
	Name    Name
	Size    int64
	CRCs    []uint32
	Damaged uint32 // digest of the sums of the damaged contents
	Flags   flags  `json:",omitempty"`
}

// maxInheritedChunks keeps the report of a fault small enough for a message between hosts.
const maxInheritedChunks = 512

func (m *sums) digest() uint32 { return extendCRC(0, fmt.Append(nil, m.size, m.crcs)) }

// bequest returns the argument of Inherit for a copy of the file, or "".
func (r *rebuild) bequest() string {
	want := r.f.want
	if r.readError || r.disputed || len(want.crcs) > maxInheritedChunks {
		return ""
	}
	b, _ := json.Marshal(inheritance{r.f.name, want.size, want.crcs, r.have.digest(), want.flags}) // only numbers
	return string(b)
}

// Inherit takes over the sums from another backend's fault, if this one has recorded the damaged contents as
// right, and reports whether it has. With ofOriginal, it notes instead that another backend has done so. s may be nil.
func (s *Store) Inherit(ctx context.Context, bequest string, ofOriginal bool) (bool, error) {
	var in inheritance
	if err := json.Unmarshal([]byte(bequest), &in); err != nil || s == nil || s.opts.ReadOnly {
		return false, err
	}
	if in.Size <= 0 || int64(len(in.CRCs)) != (in.Size-1)/chunkSize+1 {
		return false, &storage.InvalidError{Op: "inherit blob checksums", Reason: "their number does not match the size"}
	}
	var matches atomic.Bool
	err := s.write(ctx, func() (err error) {
		s.replacing.Lock()
		defer s.replacing.Unlock()
		table, entry := s.dir.table, in.Name
		if ofOriginal {
			entry = entry.lost()
		}
		damaged := table.get(entry)
		if damaged == nil || damaged.digest() != in.Damaged {
			return nil
		}
		matches.Store(true)
		if err = table.put(in.Name.lost(), damaged.with(copied)); !ofOriginal {
			err = errors.Join(err, table.put(in.Name, &sums{in.Size, in.CRCs, in.Flags}))
		}
		return errors.Join(err, table.sync())
	})
	return matches.Load(), err
}
