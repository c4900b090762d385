package blobstore

import (
	"context"
	"os"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
)

// noteCaller records the use of the disk, if ctx is that of a client (rule N4).
func (s *Store) noteCaller(ctx context.Context) {
	if heal.IsForClient(ctx) {
		s.turns.NoteClient()
	}
}

// NewLoop returns the pacing for a job that makes a request for each of many blobs.
func (s *Store) NewLoop() *turns.Loop { return s.turns.NewLoop() }

// readSoFar is the result of reading the beginning of a buffer.
type readSoFar struct {
	n   int
	err error
}

// readInTurns reads b in pieces, for as long as the job of ctx takes turns. The caller continues with readRest. After an
// error of the guard, b may still be in use.
func (s *Store) readInTurns(ctx context.Context, f *os.File, b []byte, off int64, direct bool) (read readSoFar, err error) {
	for err == nil && read.err == nil && read.n < len(b) && s.turns.Paces(ctx) {
		piece, at := b[read.n:min(len(b), read.n+turns.Piece)], off+int64(read.n)
		err = s.turns.Do(ctx, func() error {
			more, err := onDisk(ctx, s, func() (more readSoFar, _ error) {
				s.turns.Sample(f)
				if !direct { // this keeps the kernel from reading further ahead
					osfile.Prefetch(f, at, int64(len(piece)))
				}
				more.n, more.err = s.readFile(f, piece, at, direct)
				return more, nil
			}, nil)
			read = readSoFar{read.n + more.n, more.err}
			return err
		})
	}
	return read, err
}

// readRest is readFile after readInTurns.
func (s *Store) readRest(f *os.File, b []byte, off int64, direct bool, read readSoFar) (int, error) {
	if read.err != nil || read.n > 0 && read.n == len(b) {
		return read.n, read.err
	}
	n, err := s.readFile(f, b[read.n:], off+int64(read.n), direct)
	return read.n + n, err
}

// inTurn is onDisk in a turn of the job of ctx.
func inTurn[T any](ctx context.Context, s *Store, fn func() (T, error), discard func(T)) (result T, err error) {
	err = s.turns.Do(ctx, func() (err error) {
		result, err = onDisk(ctx, s, fn, discard)
		return err
	})
	return result, err
}
