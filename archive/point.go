package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/replica/generations"
	"github.com/zeoraid/raidstorage/storage"
)

// Point is a restore point: the history of the database up to one transaction. Its methods are
// safe for concurrent use.
type Point struct {
	TID storage.TID // the last transaction
	Run string      // the last run of its timeline
	// Horizon is the last packed transaction of the history, or 0. Earlier states are incomplete.
	Horizon storage.TID
	// LateBase means that the base is packed, and was completed after [Target.BaseBefore]. It may lack
	// objects to which only another database of the server referred at that time.
	LateBase bool

	origin
	a            *Archive
	history      *history
	base         *base
	pieces       []piece
	allowMissing bool
	detours      bool     // damaged segments are replaced; not so in a check of one base
	listings     sync.Map // see blobsNear

	mu     sync.Mutex // guards damage
	damage []error
}

type origin = generations.Origin

func (a *Archive) newPoint(h *history, b *base, pieces []piece, tid storage.TID) *Point {
	origin := generations.OriginIn(generations.Generation{ID: h.head.generation.ID, Blobs: h.head.generation.Blobs})
	return &Point{TID: tid, Run: h.head.id, Horizon: b.Horizon.tid(), origin: origin, a: a, history: h, base: b, pieces: pieces}
}

// Summary describes what a [Point] holds.
type Summary struct {
	Transactions int64
	Bytes        int64 // approximately the size of a Data.fs
	Blobs        int64 // records with a blob, including lost and missing ones
	BlobBytes    int64
	LostBlobs    int64 // the source had lost them when they were archived
	MissingBlobs int64 // they were archived, but are no longer in the archive
}

// Check verifies that every segment and blob of the point is present, without reading records or
// blobs. Call it before writing anything. If blobs are missing and [Target.AllowMissingBlobs] is
// not set, it returns the summary and an error that matches [ErrMissingBlob].
func (p *Point) Check(ctx context.Context) (Summary, error) {
	stored, err := p.a.listBlobs(ctx, blobPrefix, time.Time{})
	if err != nil {
		return Summary{}, err
	}
	var example string
	first := storage.MaxTID // of the missing blobs
	sum, _, err := p.summarize(ctx, func(tid storage.TID, ref blobRef) bool {
		present := stored.holder(ref) != nil
		if !present && tid < first {
			first, example = tid, fmt.Sprintf("%s of object %.16s at %s", ref.Key, ref.OID, when(tid))
		}
		return present
	})
	if err == nil && sum.MissingBlobs > 0 && !p.allowMissing {
		text := fmt.Sprintf("read archive %s: %d of %d blobs are missing or truncated, such as %s",
			p.a.Name(), sum.MissingBlobs, sum.Blobs, example)
		err = &hintedError{kind: ErrMissingBlob, text: text, hint: missingBlobHint, through: first - 1}
	}
	return sum, err
}

// summarize reads the metadata, and calls present for each archived blob. It also returns the
// transactions with the damage mark, sorted.
func (p *Point) summarize(ctx context.Context, present func(storage.TID, blobRef) bool) (sum Summary, marked []storage.TID, err error) {
	err = p.walk(ctx, 0, p.TID, false, func(_ *contents, e *entry, _ int64) bool {
		if e.marked() {
			marked = append(marked, e.TID.tid())
		}
		sum.Transactions++
		sum.Bytes += fileSize(e)
		counted := make(map[blobRef]bool) // runzeo writes two records for each blob
		for _, ref := range e.Blobs {
			blob := blobRef{OID: ref.OID, Key: ref.Key} // each record was read on its own, so their keys can differ
			if counted[blob] {
				continue
			}
			counted[blob] = true
			sum.Blobs++
			sum.BlobBytes += ref.Size
			if ref.Key == "" {
				sum.LostBlobs++
			} else if !present(e.TID.tid(), ref) {
				sum.MissingBlobs++
			}
		}
		return true
	})
	slices.Sort(marked)
	return sum, marked, err
}

// fileSize returns about how many bytes a transaction takes in a Data.fs.
func fileSize(e *entry) int64 {
	const txnOverhead, recordOverhead = 31, 42
	return int64(txnOverhead+len(e.User)+len(e.UserBase64)+len(e.Description)+len(e.DescriptionBase64)+len(e.ExtensionBase64)) +
		int64(e.Records)*(recordOverhead-recordHeaderLen) + e.Bytes
}

func blobSizes(e *entry) (sizes map[storage.OID]int64) {
	for _, ref := range e.Blobs {
		if oid, err := strconv.ParseUint(ref.OID, 16, 64); err == nil && ref.Key != "" {
			if sizes == nil {
				sizes = make(map[storage.OID]int64)
			}
			sizes[storage.OID(oid)] = ref.Size
		}
	}
	return sizes
}

// Info describes an archived transaction.
type Info struct {
	storage.Meta
	Records int
	Blobs   int
	Size    int64 // approximately the size in a Data.fs
	// BlobSizes has the bytes of each blob, except for lost ones.
	BlobSizes map[storage.OID]int64
	// Needs holds a tid for each other mirror of the server that may have a part of this transaction, and
	// has it by then. It is nil if the server has not recorded that.
	Needs map[string]storage.TID
}

// Metadata is like [Point.Iterate], but downloads no records.
func (p *Point) Metadata(ctx context.Context, from, through storage.TID) iter.Seq2[Info, error] {
	return func(yield func(Info, error) bool) {
		err := p.walk(ctx, from, through, false, func(_ *contents, e *entry, _ int64) bool {
			return yield(Info{Meta: p.meta(e), Records: e.Records, Blobs: len(e.Blobs), Size: fileSize(e), BlobSizes: blobSizes(e),
				Needs: convertTIDs[storage.TID](e.Needs)}, nil)
		})
		if err != nil {
			yield(Info{}, err)
		}
	}
}

// ConsistentPoints calls visit for each transaction, newest first, until it returns false. ends holds
// the last transaction of each mirror of the server, by name, at a moment when this one ended with tid and
// no transaction over several databases was split. It is empty if the server knew of no such moment, and
// nil if it has recorded nothing, as with a single mirror. Use [Target.FullHistory] to get the most points.
func (p *Point) ConsistentPoints(ctx context.Context, visit func(tid storage.TID, ends map[string]storage.TID) bool) error {
	for _, x := range slices.Backward(p.pieces) {
		var entries []entry
		err := p.walk(ctx, x.after+1, x.through, false, func(_ *contents, e *entry, _ int64) bool {
			entries = append(entries, *e)
			return true
		})
		if err != nil {
			return err
		}
		for _, e := range slices.Backward(entries) {
			if !visit(e.TID.tid(), convertTIDs[storage.TID](e.Consistent)) {
				return nil
			}
		}
	}
	return nil
}

// meta marks the transactions up to the horizon as packed. A base that was read during a pack has
// both kinds, and undoing one of them could refer to a revision that the base lacks.
func (p *Point) meta(e *entry) storage.Meta {
	m := e.meta()
	if m.TID <= p.Horizon {
		m.Status = storage.StatusPacked
	}
	return m
}

// Iterate yields the transactions with from ≤ tid ≤ min(through, p.TID), as
// [storage.Storage.Iterate] does. It downloads segments and small blobs ahead, with a few hundred
// megabytes of memory at most, and yields nothing from a segment before its checksum is verified.
// Reading a blob fails at its end if the hash is wrong. A file storage that restores a blob which was
// already damaged in the source also takes over its checksums.
//
// Opening a lost blob returns a [*storage.NotFoundError]. A missing or corrupt segment is replaced
// by others if possible; see [Point.Damage]. Otherwise the error
// matches [ErrDamaged] and names the last reachable transaction.
func (p *Point) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		var current *contents
		var blobs *blobFetcher
		var first int // the index in blobs of the transaction's first blob
		defer func() { blobs.close() }()
		err := p.walk(ctx, from, through, true, func(c *contents, e *entry, offset int64) bool {
			if c != current {
				blobs.close()
				current, blobs, first = c, p.newBlobFetcher(ctx, c, e), 0
			}
			txn := &storage.Transaction{Meta: p.meta(e), Size: fileSize(e), Records: blobs.attach(c.recordsOf(e, offset), e, first)}
			first += len(e.Blobs)
			return yield(txn, nil)
		})
		if err != nil {
			yield(nil, err)
		}
	}
}

// walk calls visit for each transaction in a range, with the offset of its records, until visit
// returns false.
func (p *Point) walk(ctx context.Context, from, through storage.TID, records bool, visit func(*contents, *entry, int64) bool) error {
	through = min(through, p.TID)
	pieces := slices.DeleteFunc(slices.Clone(p.pieces), func(x piece) bool {
		isBefore := x.through < from && from > 1
		isAfter := x.after >= through && through < p.TID
		return isBefore || isAfter || from > through
	})
	var stopped, complete, unordered bool
	salvaged := make(salvagedBlobs)
	for bad := make(map[string]bool); ; {
		done, err := p.a.readAhead(ctx, pieces, records, func(x piece, c *contents) bool {
			// A detour cannot cut a part by tid if its tids step back.
			if unordered = !x.inBase && x.isPart() && slices.ContainsFunc(c.entries, func(e entry) bool { return e.StepsBack }); unordered {
				return false
			}
			salvaged.apply(c)
			var end int64
			for i := range c.entries {
				e := &c.entries[i]
				tid := e.TID.tid()
				end += e.Bytes
				if tid < from || !x.inBase && (tid <= x.after || tid > x.through) {
					continue
				}
				if ctx.Err() != nil || tid > through && !e.StepsBack {
					return false
				}
				if stopped, complete = !visit(c, e, end-e.Bytes), tid == through; stopped || complete {
					return false
				}
			}
			return true
		})
		switch {
		case stopped || complete:
			return nil
		case unordered:
			return fmt.Errorf("read archive %s: %w", p.a.Name(), unreachable(errors.Join(p.Damage()...), 0))
		case err == nil && ctx.Err() == nil && through == p.TID && from <= through: // never end early in silence
			return newError(ErrDamaged, "", "read archive %s: its segments lack transaction %v", p.a.Name(), p.TID)
		case err == nil:
			return ctx.Err()
		}
		failed := pieces[done]
		if pieces, err = p.detour(ctx, failed, through, err, bad); err == nil && records && bad[failed.segment.Key] {
			err = salvaged.add(ctx, p.a, failed.segment)
		}
		if err != nil {
			return fmt.Errorf("read archive %s: %w", p.a.Name(), err)
		}
	}
}

// scan reads segments, and calls visit for each transaction. It passes damage to skipped, and
// continues. The error of a segment that is no longer stored matches fs.ErrNotExist.
func (a *Archive) scan(ctx context.Context, segments []segment, records bool, skipped func(error), visit func(*entry) error) error {
	pieces := make([]piece, len(segments))
	for i, s := range segments {
		pieces[i].segment = s
	}
	for len(pieces) > 0 {
		var failed error
		done, err := a.readAhead(ctx, pieces, records, func(_ piece, c *contents) bool {
			for i := 0; i < len(c.entries) && failed == nil; i++ {
				failed = visit(&c.entries[i])
			}
			return failed == nil
		})
		if !errors.Is(err, ErrDamaged) && !errors.Is(err, fs.ErrNotExist) {
			return cmp.Or(err, failed)
		}
		skipped(err)
		pieces = pieces[done+1:]
	}
	return nil
}

// readAhead reads pieces in parallel, and calls use for each in order until it returns false. It
// returns how many pieces were used before an error.
func (a *Archive) readAhead(ctx context.Context, pieces []piece, records bool, use func(piece, *contents) bool) (int, error) {
	const budget, largeWeight, smallBytes = 12, 4, 64 << 10 // twelve small segments, or three large ones
	weight := func(x piece) int {
		if a.kept != nil {
			return budget
		}
		if x.segment.Size > smallBytes {
			return largeWeight
		}
		return 1
	}
	type result struct {
		c   *contents
		err error
	}
	ctx, cancel := context.WithCancel(ctx)
	var readers sync.WaitGroup
	var queue []chan result
	defer func() {
		cancel()
		readers.Wait()
		for _, ready := range queue {
			if r := <-ready; r.c != nil {
				r.c.close()
			}
		}
	}()
	held := 0
	for i, x := range pieces {
		for next := i + len(queue); next < len(pieces) && held+weight(pieces[next]) <= budget; next++ {
			ready := make(chan result, 1)
			queue, held = append(queue, ready), held+weight(pieces[next])
			readers.Go(func() {
				c, err := a.readKept(ctx, pieces[next].segment, records)
				ready <- result{c, err}
			})
		}
		r := <-queue[0]
		queue, held = queue[1:], held-weight(x)
		if r.err != nil {
			return i, r.err
		}
		more := use(x, r.c)
		r.c.close()
		if !more {
			break
		}
	}
	return len(pieces), nil
}
