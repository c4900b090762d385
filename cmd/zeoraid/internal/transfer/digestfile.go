package transfer

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"os"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/storage"
)

const digestLen = 8

// digestFile accompanies a partial file. Its nth entry is the digest of the nth transaction as it
// was read from the source, so a resumed copy can check the partial file without the source.
//
// An entry that is absent, stale or damaged does not match, and its transaction is then compared
// with the source. The file therefore needs no checksums, and is never truncated.
type digestFile struct {
	file *os.File
	next int64 // the number of transactions in the partial file
}

// set writes the entries from the nth on.
func (f *digestFile) set(n int64, digests ...uint64) error {
	buf := make([]byte, 0, digestLen*len(digests))
	for _, digest := range digests {
		buf = binary.BigEndian.AppendUint64(buf, digest)
	}
	_, err := f.file.WriteAt(buf, n*digestLen)
	return err
}

// add records the digest of the transaction that is about to be appended.
func (f *digestFile) add(digest uint64) error {
	f.next++
	return f.set(f.next-1, digest)
}

// checkPartial checks the transactions that a partial file already holds against its digest file,
// and reports the blobs that it lacks. It compares only the range of those that do not match with
// the source.
func (c *copier) checkPartial(ctx context.Context, last storage.TID) error {
	var (
		doubtful span
		first    int64    // the number of the first transaction that does not match
		digests  []uint64 // from that one on
		missing  []compare.BlobID
		previous storage.TID
		ordered  = true
		entry    [digestLen]byte
	)
	f, d := c.unfinished.digests, c.newDigester()
	entries := bufio.NewReader(io.NewSectionReader(f.file, 0, math.MaxInt64))
	f.next = 0
	for txn, err := range c.dest.Iterate(ctx, 0, storage.MaxTID) {
		var lost []compare.BlobID
		if err == nil {
			lost, err = d.read(ctx, txn)
		}
		if err != nil {
			return fmt.Errorf("read %s: %w", c.dest.Name(), err)
		}
		digest, _ := d.finish(txn.Meta, nil)
		if _, err := io.ReadFull(entries, entry[:]); err != nil || binary.BigEndian.Uint64(entry[:]) != digest {
			if doubtful.through == 0 {
				doubtful.from, first = previous+1, f.next
			}
			doubtful.through = txn.TID
		}
		if doubtful.through != 0 {
			digests = append(digests, digest)
		}
		missing, ordered, previous = append(missing, lost...), ordered && txn.TID > previous, txn.TID
		f.next++
		c.Progress(Result{Last: txn.TID, Comparing: true})
	}
	if doubtful.through != 0 {
		if !ordered { // tids cannot delimit a part of such a log
			doubtful = wholeLog()
		}
		if _, err := c.compareRange(ctx, doubtful, last); err != nil {
			return err
		}
		if err := f.set(first, digests...); err != nil {
			return err
		}
	}
	c.reportAllMissing(missing)
	return nil
}
