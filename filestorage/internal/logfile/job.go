package logfile

import (
	"context"
	"io"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
)

// readAheadReach exceeds the distance at which a read of cached pages makes the kernel fetch missing ones.
const readAheadReach = 8 << 20

// inTurn runs request under the guard, and in a turn of the job of ctx (rule N4).
func (f *File) inTurn(ctx context.Context, request func() error) error {
	paced := f.Turns.Paces(ctx)
	return f.Turns.Do(ctx, func() error {
		return f.log.disk.Do(ctx, f.log.timeout(), func() error {
			if paced {
				f.Turns.Sample(f.disk)
			}
			return request()
		})
	})
}

// JobScanner is [File.Scanner] for a [loadhint.Job]. It uses p only while the job takes turns.
func (p *Pass) JobScanner(ctx context.Context) io.ReaderAt { return jobScanner{ctx, p} }

type jobScanner struct {
	ctx context.Context
	p   *Pass
}

func (r jobScanner) ReadAt(b []byte, off int64) (int, error) {
	if !r.p.f.Turns.Paces(r.ctx) {
		return r.p.f.readChecked(r.ctx, (*File).scan, b, off, 0)
	}
	return r.p.f.readChecked(r.ctx, r.p.readPaced, b, off, 0)
}

// ReadForJob is [File.ReadAt] for the [loadhint.Job] of job. It uses p, and can be abandoned, only while the job takes turns.
func (p *Pass) ReadForJob(job context.Context, b []byte, off int64) (int, error) {
	if !p.f.Turns.Paces(job) {
		return p.f.ReadAt(b, off)
	}
	read := func(f *File, _ context.Context, b []byte, off int64) (int, error) { return p.readPaced(f, job, b, off) }
	return p.f.readChecked(context.Background(), read, b, off, 0)
}

// readPaced implements access. What the page cache has needs no turn.
func (p *Pass) readPaced(f *File, ctx context.Context, b []byte, off int64) (int, error) {
	if f.cache != nil && len(b) > 0 {
		end, _ := f.Committed()
		size := int64(len(b))
		if cached, _ := f.cache.ReadIfCached(b, off, max(size, min(size+readAheadReach, end-off))); cached {
			deadline.Report(ctx)
			return len(b), nil
		}
	}
	return p.readFrom(ctx, cacheFiller{f}, b, off)
}

// cacheFiller reads the disk into the page cache, because a pack reads its file several times. It starts no read-ahead of the
// kernel: a prefetched page never does, and it bypasses a part that is already cached, whose pages may.
type cacheFiller struct{ f *File }

func (r cacheFiller) ReadAt(b []byte, off int64) (int, error) {
	f, size := r.f, int64(len(b))
	if f.cache == nil || !f.cache.Lacks(off, size) {
		return f.uncached().ReadAt(b, off)
	}
	f.Prefetch(off, size)
	return f.raw.ReadAt(b, off)
}
