package transfer

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"strings"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	digestLen      = 8
	missingLineLen = 16 + 1 + 16 // an oid and a tid
)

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

// add records the digests of the transactions that are about to be appended.
func (f *digestFile) add(txns []stagedTxn) error {
	digests := make([]uint64, len(txns))
	for i, txn := range txns {
		digests[i] = txn.digest
	}
	first := f.next
	f.next += int64(len(txns))
	return f.set(first, digests...)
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
		lost, err := c.compareRange(ctx, doubtful, last)
		if err == nil && len(lost) > 0 {
			var restored bool
			if restored, err = c.restoreBlobs(ctx, doubtful, lost); restored && err == nil {
				return c.checkPartial(ctx, last)
			}
		}
		if err == nil {
			err = c.unfinished.noteMissing(lost...)
		}
		if err == nil {
			err = f.set(first, digests...)
		}
		if err != nil {
			return err
		}
	}
	c.reportAllMissing(missing)
	return c.reportNotedMissing(ctx, last)
}

// restoreBlobs copies blobs again that a range of the partial file has lost, and reports whether the
// source had any of them.
func (c *copier) restoreBlobs(ctx context.Context, r span, lost []compare.BlobID) (found bool, _ error) {
	dest, err := storage.Can[storage.Mender](c.dest)
	if err != nil {
		return false, err
	}
	wanted := make(blobSet)
	for _, id := range lost {
		wanted[id] = true
	}
	for txn, err := range c.source.Iterate(ctx, r.from, r.through) {
		if err != nil {
			return false, fmt.Errorf("read %v: %w", c.Source, err)
		}
		for rec, err := range txn.Records {
			restored := false
			if id := (compare.BlobID{OID: rec.OID, TID: rec.TID}); err == nil && wanted[id] && rec.OpenBlob != nil {
				delete(wanted, id)
				restored, err = verify.RestoreBlob(ctx, dest, id, func() (io.ReadCloser, error) { return c.openBlob(ctx, rec) })
			}
			found = found || restored
			if err != nil {
				return false, fmt.Errorf("copy the blobs of transaction %v again: %w", txn.TID, err)
			}
		}
	}
	return found, nil
}

// noteMissing durably adds blobs to the list of missing ones. f may be nil.
func (f *newFile) noteMissing(blobs ...compare.BlobID) error {
	if f == nil || len(blobs) == 0 {
		return nil
	}
	var text []byte
	for _, blob := range blobs {
		text = fmt.Appendf(text, "\n%v %v", blob.OID, blob.TID) // a torn line does not affect the next
	}
	note, err := os.OpenFile(f.missingNote(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	_, err = note.Write(text)
	return errors.Join(err, note.Sync(), note.Close(), osfile.SyncParent(note.Name()))
}

// reportNotedMissing reports the listed blobs that the partial file, which ends at last, still lacks.
func (c *copier) reportNotedMissing(ctx context.Context, last storage.TID) error {
	text, err := os.ReadFile(c.unfinished.missingNote())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for line := range strings.Lines(string(text)) {
		var oid, tid uint64
		if _, err := fmt.Sscanf(line, "%x %x", &oid, &tid); err != nil || len(line) < missingLineLen || storage.TID(tid) > last {
			continue
		}
		rec := storage.Record{OID: storage.OID(oid), TID: storage.TID(tid)}
		switch blob, err := (storage.Forwarder{Inner: c.dest}).OpenBlob(heal.WithMode(ctx, heal.Unchecked), rec.OID, rec.TID); {
		case err == nil:
			blob.Close()
		case errtype.Is[*storage.NotFoundError](err), errors.Is(err, errors.ErrUnsupported):
			c.reportMissing(rec)
		default:
			return err
		}
	}
	return nil
}
