package mirrortests

import (
	"context"
	"fmt"
	"io"
	"iter"
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// masking stands for a wrapper that encrypts blobs with a key of its own.
type masking struct {
	storage.Forwarder
	key byte
}

type maskedBlob struct {
	io.ReadCloser
	key byte
}

func (b maskedBlob) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	for i := range p[:n] {
		p[i] ^= b.key
	}
	return n, err
}

func (m masking) mask(blob io.ReadCloser, err error) (io.ReadCloser, error) {
	if err != nil {
		return nil, err
	}
	return maskedBlob{blob, m.key}, nil
}

func (m masking) OpenBlob(ctx context.Context, oid storage.OID, tid storage.TID) (io.ReadCloser, error) {
	return m.mask(m.Forwarder.OpenBlob(ctx, oid, tid))
}

func (m masking) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		m.Inner.Iterate(ctx, from, through)(func(txn *storage.Transaction, err error) bool {
			if err != nil {
				return yield(nil, err)
			}
			plain := *txn
			plain.Records = func(yield func(storage.Record, error) bool) {
				txn.Records(func(r storage.Record, err error) bool {
					if open := r.OpenBlob; open != nil {
						r.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) { return m.mask(open(ctx)) }
					}
					return yield(r, err)
				})
			}
			return yield(&plain, nil)
		})
	}
}

func (m masking) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	txn, err := m.Inner.Begin(ctx, meta)
	return maskingTxn{storage.TxnForwarder{Inner: txn}, m.key}, err
}

type maskingTxn struct {
	storage.TxnForwarder
	key byte
}

func (t maskingTxn) StoreBlob(ctx context.Context, oid storage.OID, serial storage.TID, data []byte, blob io.Reader) error {
	return t.TxnForwarder.StoreBlob(ctx, oid, serial, data, maskedBlob{io.NopCloser(blob), t.key})
}

// opaque hides what a wrapper wraps.
type opaque struct {
	storage.Storage
	storage.BlobLoader
}

func (d *disks) maskBlobs(i int, key byte) {
	d.wrapBackend(i, func(s storage.Storage) storage.Storage { return masking{storage.Forwarder{Inner: s}, key} })
}

// uploadAndDecay stores a blob as object 1, and flips a bit near its end on the given disks.
func (d *disks) uploadAndDecay(size int, decayed ...int) (contents string, tid raidstorage.TID) {
	d.m, contents = mirrorfixture.Open(d.t, d.cfg), strings.Repeat("x", size)
	tid, err := raidstorage.Transact(d.t.Context(), d.m, raidstorage.Meta{}, func(tx *raidstorage.Tx) error {
		return tx.PutBlob(1, []byte(blobRecord), strings.NewReader(contents), int64(size))
	})
	wantSame(d.t, "upload", err, nil)
	for _, i := range decayed {
		path := d.blobFile(i, 1, tid)
		stored, err := os.ReadFile(path)
		wantSame(d.t, "read", err, nil)
		stored[size-5] ^= 1
		d.replaceFile(path, string(stored))
	}
	return contents, tid
}

func TestBlobThatDecaysBelowAnEncryptingWrapperIsReadElsewhere(t *testing.T) {
	t.Parallel()
	for what, c := range map[string]struct {
		size    int
		prepare func(*disks)
	}{
		"beside a plain file":  {100, func(*disks) {}},
		"in its second chunk":  {1<<20 + 100, func(*disks) {}},
		"beside another key":   {100, func(d *disks) { d.maskBlobs(1, 0x55) }},
		"beside other storage": {100, func(d *disks) { d.cfg.Backends[1] = memstorage.Backend("b2") }},
		"without Unwrap": {100, func(d *disks) {
			d.wrapBackend(0, func(s storage.Storage) storage.Storage { return opaque{s, s.(storage.BlobLoader)} })
			d.cfg.Backends[1] = memstorage.Backend("b2")
		}},
	} {
		t.Run(what, func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				d.maskBlobs(0, 0xaa)
				c.prepare(d)
				want, tid := d.uploadAndDecay(c.size, 0)
				copied := memstorage.New("copy")
				for i, s := range []raidstorage.BlobLoader{d.m, d.m, copied} {
					if s == copied {
						_, err := raidstorage.Copy(t.Context(), copied, d.m, raidstorage.CopyOptions{})
						wantSame(t, "copy", err, nil)
					}
					got, err := mirrorfixture.ReadBlob(s.OpenBlob(t.Context(), 1, tid))
					wantSame(t, fmt.Sprint("error of read ", i), err, nil)
					wantSame(t, fmt.Sprint("read ", i, " is intact"), got == want, true)
				}
				wantStates(t, d.m, "b1", "b2")
				if _, err := raidstorage.Can[raidstorage.Historian](d.m); err != nil { // the opaque wrapper hides it
					d.wantWarningKinds("capabilities-lost " + raidstorage.WarningDamage)
				} else {
					d.wantWarningKinds(raidstorage.WarningDamage)
				}
			})
		})
	}
}

func TestBlobThatDecaysBelowEveryWrapperIsRefused(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.maskBlobs(0, 0xaa)
		d.maskBlobs(1, 0x55)
		_, tid := d.uploadAndDecay(100, 0, 1)
		_, err := mirrorfixture.ReadBlob(d.m.OpenBlob(t.Context(), 1, tid))
		wantSame(t, "the remedy is named", strings.Contains(fmt.Sprint(err), "-accept-damage"), true)
	})
}

// The other backend has the same damage, and no sums to show it (rule V16).
func TestCopyMeetsTheDamageBelowAWrapperThatKeepsBlobsUnchanged(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.maskBlobs(0, 0)
		d.cfg.Backends = d.cfg.Backends[:1]
		d.uploadAndDecay(100, 0)
		wantSame(t, "add", d.m.Add(t.Context(), memstorage.Backend("b2")), nil)
		wantSame(t, "recover", d.m.Recover(t.Context(), "b2"), nil)
		blob, err := d.m.OpenBlob(heal.ForCopy(t.Context()), 1, d.m.Status().LastTID)
		if _, err = mirrorfixture.ReadBlob(blob, err); heal.DamageOf(err) == nil {
			t.Errorf("the read for a copy returned %v, want the damage", err)
		}
	})
}
