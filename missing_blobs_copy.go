package raidstorage

import (
	"context"
	"errors"
	"io"
	"slices"

	"github.com/zeoraid/raidstorage/internal/deadline"
)

// locatedBlob lists the backends that have and that lack the file of one blob.
type locatedBlob struct {
	LostBlob
	holders []blobHolder
	lacking []*session
}

// blobHolder is a backend that has a blob, with the file's stamp at the time it was located.
type blobHolder struct {
	*session
	stamp string
}

func (h blobHolder) open(ctx context.Context, b LostBlob) (io.ReadCloser, error) {
	return deadline.Step(ctx, func(ctx context.Context) (io.ReadCloser, error) { return openBlob(ctx, h.session, b.OID, b.TID) })
}

func (h blobHolder) sum(ctx context.Context, b LostBlob) (BlobSum, error) {
	blob, err := h.open(ctx, b)
	if err != nil {
		return BlobSum{}, err
	}
	sum, err := SumBlob(ctx, deadline.Reader(ctx, blob))
	return sum, errors.Join(err, blob.Close())
}

// copyable reports whether the blob has a source and a target that can store it.
func (c locatedBlob) copyable() bool {
	return len(c.holders) > 0 && slices.ContainsFunc(c.lacking, func(s *session) bool {
		_, err := Can[Mender](s.storage)
		return err == nil
	})
}

// locateBlob looks for a blob's file on each of the sessions.
func (m *Mirror) locateBlob(ctx context.Context, sessions []*session, b LostBlob) (locatedBlob, error) {
	c := locatedBlob{LostBlob: b}
	for _, s := range sessions {
		stamp, err := deadline.Call(ctx, m.detached(m.readTimeout()), func(ctx context.Context) (string, error) { return blobStamp(ctx, s, b) })
		switch {
		case err != nil:
			return c, &BackendError{Backend: s.b.cfg.Name, Op: "locate blob", Err: err}
		case stamp == "":
			c.lacking = append(c.lacking, s)
		default:
			c.holders = append(c.holders, blobHolder{s, stamp})
		}
	}
	return c, nil
}

// blobStamp is [Mender.BlobStamp] for any storage. Where there are no stamps, every file that
// exists has the same one.
func blobStamp(ctx context.Context, s *session, b LostBlob) (string, error) {
	if mender, err := Can[Mender](s.storage); err == nil {
		if stamp, err := mender.BlobStamp(ctx, b.OID, b.TID); err == nil {
			return stamp, nil
		}
	}
	if missing, err := lacksBlob(ctx, s, b); missing || err != nil {
		return "", err
	}
	return "exists", nil
}

// copyBlob copies a blob to target, provided that all holders have the same contents and their
// files have not changed since they were located. It replaces a file only if target has its stamp.
func copyBlob(ctx context.Context, b LostBlob, holders []blobHolder, target blobHolder) error {
	mender, err := Can[Mender](target.storage)
	if err != nil {
		return err
	}
	var sum BlobSum
	for i, h := range holders {
		own, err := h.sum(ctx, b)
		if err != nil {
			return err
		}
		if i > 0 && own != sum {
			return errors.New("the existing copies differ")
		}
		sum = own
	}
	blob, err := holders[0].open(ctx, b)
	if err != nil {
		return err
	}
	defer blob.Close()
	staged, err := mender.StageBlob(ctx, b.OID, b.TID, sum, deadline.Reader(ctx, blob))
	if err != nil {
		return err
	}
	defer staged.Discard()
	switch stamp, err := blobStamp(ctx, holders[0].session, b); {
	case err != nil:
		return err
	case stamp != holders[0].stamp:
		return errors.New("the source file is still being written")
	}
	_, err = staged.Place(ctx, target.stamp)
	return err
}
