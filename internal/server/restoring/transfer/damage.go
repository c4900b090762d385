package transfer

import (
	"context"
	"fmt"
	"io"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// No copy hides damage (rule V16). A transaction keeps or gets the damage mark, and a blob keeps its original sums.

// checkDamage warns if txn has the damage mark. It refuses a wrong checksum in a source file, for which "fs recover" is
// the tool, and any damage of a file for which a restore may have another source.
func (c *copier) checkDamage(ctx context.Context, txn *storage.Transaction) error {
	if !compare.IsDamaged(txn) {
		return nil
	}
	isFile := c.Source.Kind == location.File || c.Source.Kind == location.Saved
	refuses := isFile && c.Staging && !c.Named
	if file, err := storage.Can[storage.Prover](c.source); err == nil {
		proof, err := file.Prove(ctx, txn.TID, nil)
		if err != nil {
			return err
		}
		refuses = refuses || proof == storage.ProofWrong
	}
	if refuses {
		return &storage.CorruptError{Storage: c.source.Name(), Offset: -1, TID: txn.TID, Reason: checksum.Mismatch}
	}
	if c.check.FoundDamage() || isFile && c.Staging || c.Source.Kind == location.Server {
		c.result.DamagedLog = true
	}
	c.warnOnce(fmt.Sprintf(`%v has damaged transactions, which are copied as they are; "zeoraid fs check" or "zeoraid verify" lists them`, c.Source))
	return nil
}

// openBlob opens the blob of rec with checks. A server cannot be given the sums of a damaged blob, so for that
// destination it is an error or, with AllowMissingBlobs, missing.
func (c *copier) openBlob(ctx context.Context, rec storage.Record) (io.ReadCloser, error) {
	ctx = heal.ForCopy(ctx)
	if c.Dest.Kind == location.Server && c.Source.Kind != location.Server && c.AllowMissingBlobs {
		if damaged, _ := new(digester).drain(ctx, rec); damaged { // the copy reports a failure
			c.warnOnce(fmt.Sprintf("%v has damaged blobs, which are left out", c.Source))
			return nil, &storage.NotFoundError{OID: rec.OID, Serial: rec.TID}
		}
	}
	blob, err := rec.OpenBlob(ctx)
	if existing, isReused := blob.(*blobdir.Existing); isReused && !existing.Spare || err != nil {
		return blob, err
	}
	return watchedBlob{blob, func(damage error) error {
		if c.Dest.Kind == location.Server {
			return location.Refuse("a server cannot record that: copy to a file, or leave such blobs out with -allow-missing-blobs", "%v: %v", c.Source, damage)
		}
		c.reportDamaged(compare.BlobID{OID: rec.OID, TID: rec.TID})
		return damage
	}}, nil
}

// withoutDamagedBlobs returns a transaction of the source for a comparison. A damaged blob counts as missing, because it
// shows nothing about the destination.
func (c *copier) withoutDamagedBlobs(txn *storage.Transaction) *storage.Transaction {
	out := *txn
	out.Records = func(yield func(storage.Record, error) bool) {
		for rec, err := range txn.Records {
			if open := rec.OpenBlob; open != nil {
				rec.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
					blob, err := open(heal.ForCopy(ctx))
					if err != nil {
						return nil, err
					}
					return watchedBlob{blob, func(error) error {
						c.warnOnce(fmt.Sprintf("%v: the blob of object %v at %v fails its checksum, and was not compared", c.Source, rec.OID, rec.TID))
						return &storage.NotFoundError{OID: rec.OID, Serial: rec.TID}
					}}, nil
				}
			}
			if !yield(rec, err) {
				return
			}
		}
	}
	return &out
}

// watchedBlob lets onDamage replace the error that ends a damaged blob.
type watchedBlob struct {
	io.ReadCloser
	onDamage func(error) error
}

func (b watchedBlob) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if heal.DamageOf(err) != nil {
		err = b.onDamage(err)
	}
	return n, err
}

// reportDamaged reports a blob as damaged, once.
func (c *copier) reportDamaged(id compare.BlobID) {
	if c.damaged[id] {
		return
	}
	c.damaged[id] = true
	c.result.DamagedBlobs++
	if c.DamagedBlob != nil {
		c.DamagedBlob(id.OID, id.TID)
	} else {
		c.Warn(DescribeDamaged(id.OID, id.TID))
	}
}

// DescribeDamaged returns the message for a damaged blob that was copied.
func DescribeDamaged(oid storage.OID, tid storage.TID) string {
	return fmt.Sprintf("damaged blob: oid %v, tid %v; it fails its checksum, and so does the copy", oid, tid)
}

// warnDamage warns about the damage that reading the source, or the archive s, has worked around.
func (c *copier) warnDamage(s storage.Storage) {
	for _, message := range c.check.Warnings() {
		c.warnOnce(message)
	}
	if a, ok := s.(*location.Archived); ok && a.Point != nil {
		for _, err := range a.Point.Damage() {
			c.warnOnce(fmt.Sprintf("%s: %v; intact objects were read instead", a.Name(), err))
		}
	}
}
