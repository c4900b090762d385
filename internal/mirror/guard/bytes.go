package guard

import (
	"context"
	"iter"

	"github.com/zeoraid/raidstorage/internal/mirror/logcopy"
	"github.com/zeoraid/raidstorage/storage"
)

// Prefix is that method of [logcopy.ByteCopier].
func (s *Storage) Prefix(ctx context.Context) (logcopy.Prefix, error) {
	return read(ctx, s, opInspect, s.r.can.bytes.Prefix)
}

// ReadBytes is that method of [logcopy.ByteCopier].
func (s *Storage) ReadBytes(ctx context.Context, after logcopy.Prefix, through storage.TID) iter.Seq2[logcopy.Piece, error] {
	return func(yield func(logcopy.Piece, error) bool) {
		st := s.newStream(ctx, OpIterate, s.patientPolicy())
		defer st.watchdog.Stop()
		open := func() iter.Seq2[logcopy.Piece, error] {
			return s.r.can.bytes.ReadBytes(st.ctx, after, through)
		}
		steps(st, open, func(p logcopy.Piece, err error) bool {
			if p.Record != nil {
				s.guardBlob(p.Record)
			}
			return yield(p, err)
		})
	}
}
