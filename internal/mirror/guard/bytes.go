package guard

import (
	"context"
	"iter"

	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/storage"
)

// Prefix is that method of [native.ByteCopier].
func (s *Storage) Prefix(ctx context.Context) (native.Prefix, error) {
	return read(ctx, s, opInspect, s.r.can.Bytes.Prefix)
}

// ReadBytes is that method of [native.ByteCopier].
func (s *Storage) ReadBytes(ctx context.Context, after native.Prefix, through storage.TID) iter.Seq2[native.Piece, error] {
	return func(yield func(native.Piece, error) bool) {
		st := s.newStream(ctx, OpIterate, s.patientPolicy())
		defer st.watchdog.Stop()
		open := func() iter.Seq2[native.Piece, error] {
			return s.r.can.Bytes.ReadBytes(st.ctx, after, through)
		}
		steps(st, open, func(p native.Piece, err error) bool {
			if p.Record != nil {
				s.guardBlob(p.Record)
			}
			return yield(p, err)
		})
	}
}
