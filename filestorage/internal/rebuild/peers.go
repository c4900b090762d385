package rebuild

import (
	"cmp"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// Owner is the storage that serves the file. Its methods are called during a read of that file.
type Owner interface {
	// Position returns the position of the current record of oid, or 0.
	Position(oid storage.OID) int64
	// GreatestTID returns the greatest tid in the file, whose last transaction is last.
	GreatestTID(last storage.TID) storage.TID
	// IsLost reports whether an earlier search has found no intact copy of the block at off.
	IsLost(off int64) bool
	// SetPython2 sets the magic of a file whose first bytes are damaged.
	SetPython2(bool)
	// SetOutdated reports that the sums belong to an earlier state of the file.
	SetOutdated()
	// Outdated reports whether any read has found that. It ends the search.
	Outdated() bool
	// BeginArchive and EndArchive enclose each search of an archive.
	BeginArchive()
	EndArchive()
}

// effort is how thoroughly a source is searched. A search that fails can take seconds, so every source is tried with
// one effort before any is tried with the next.
type effort int

const (
	likelyOnly effort = iota // the first candidates; archives are left out, because they are slow
	strictly                 // all candidates, if the source finds its transactions intact
	merging                  // also if it does not: two copies may have different damage in the same transactions
	exhausted
)

// sourceID identifies a source across several calls of Sources. A wrapper and its storage have the same name.
type sourceID struct {
	name string
	nth  int
}

// FromPeers tries each source, and returns the contents of the block or nil. located is false if what precedes the block is lost too.
func (b *Block) FromPeers(owner Owner, peers heal.Peers, located bool) ([]byte, heal.Fault) {
	b.owner = owner
	fault := heal.Fault{Outcome: heal.Lost}
	due := make(map[sourceID]effort)
	for level := likelyOnly; level < exhausted && b.ctx.Err() == nil; {
		next, seen := exhausted, make(map[string]int)
		for from, err := range peers.Sources(b.ctx) {
			if !located {
				return nil, heal.Fault{Outcome: heal.Unrepairable}
			}
			var good []byte
			better := false
			if err == nil {
				id := sourceID{from.Name(), seen[from.Name()]}
				seen[id.name]++
				if level == likelyOnly && heal.IsArchive(from) {
					next = strictly
					continue
				}
				if again, tried := due[id]; again <= level {
					good, better, due[id], err = b.attempt(from, level, !tried || level == merging)
				}
				next = min(next, due[id])
			}
			switch {
			case b.owner.Outdated():
				return nil, fault
			case good != nil:
				return good, heal.Fault{Outcome: heal.Repaired, Source: from.Name()}
			case better:
				fault = heal.Fault{Outcome: heal.Unrepairable, Source: from.Name()}
			case isUnreachable(err) && fault.Outcome == heal.Lost:
				fault.Outcome = heal.Postponed
			}
		}
		level = next
	}
	return nil, fault
}

// ChangesIndex reports whether the result of FromPeers corrects an oid or a status.
func (b *Block) ChangesIndex() bool { return b.changesIndex }

// attempt searches one source. again is the greater effort with which that may still succeed, or exhausted.
func (b *Block) attempt(from heal.Source, level effort, examines bool) (good []byte, better bool, again effort, err error) {
	if heal.IsArchive(from) {
		b.owner.BeginArchive()
		defer b.owner.EndArchive()
	}
	decided := false
	if examines && b.src.Unconfirmed() {
		good, decided, err = b.examine(from, level)
	}
	again = exhausted
	if err == nil && !decided && !b.owner.Outdated() {
		good, better, again, err = b.fromSource(from, heal.Strict, level)
	}
	switch {
	case good != nil || !isCorrupt(err):
	case level < merging:
		again = merging
	default:
		good, _, _, err = b.fromSource(from, heal.Skipping, level)
	}
	return good, better, again, err
}

// fromSource returns the contents of the block, or else whether the source has a better version of its data.
func (b *Block) fromSource(from heal.Source, mode heal.Mode, level effort) (good []byte, better bool, again effort, err error) {
	good, e, err := b.encodeFrom(from, mode, level)
	if good != nil {
		b.changesIndex = e.correctsIndexedBytes(good)
		return good, true, exhausted, nil
	}
	switch err = cmp.Or(err, e.lookupErr); {
	case !isUnreachable(err) && level < e.effort(err):
		return nil, false, e.effort(err), nil
	case err != nil || !e.sourceIsBetter():
		return nil, false, exhausted, err
	}
	if b.Offset == 0 && !datafs.IsMagic(b.Data[:datafs.MagicLen]) {
		b.owner.SetPython2(e.txns[0].Python2) // Open continues without the magic
	}
	good, err = b.fromUnpacked(from)
	return good, !isUnreachable(err), exhausted, err
}

// effort returns the effort that a full search needs, after a fetch that has ended with err.
func (e *blockEncoder) effort(err error) effort {
	if e.doubtful || isCorrupt(err) {
		return merging
	}
	return strictly
}

// isUnreachable reports whether a source that has returned err may still have an intact copy.
func isUnreachable(err error) bool {
	return err != nil && !isCorrupt(err) && !errtype.Is[*storage.NotFoundError](err) && !errtype.Is[*storage.UnsupportedError](err)
}

func isCorrupt(err error) bool { return errtype.Is[*storage.CorruptError](err) }
