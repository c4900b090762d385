package migrate

// A standalone server and a standby keep the referrers beside their data files, as a leader does (copy.go). So any
// first start inherits them, whichever role the machine had (rule K21).

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// referrersInterval is how often the copies are compared with the original.
const referrersInterval = 2 * time.Second

// referrerCopier updates the copies. It is not safe for concurrent use.
type referrerCopier struct {
	isStandalone bool
	isDisabled   func(backend string) bool // optional
	logger       *slog.Logger
	disks        map[string]*diskguard.Guard // by the path of a data file
}

// update copies the referrers that read returns to the data files of m. Failures wait for the next call.
func (c *referrerCopier) update(ctx context.Context, m Mirror, read func(context.Context) (json.RawMessage, error)) {
	if len(m.Files) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, limits.DiskTimeout)
	defer cancel()
	text, err := read(ctx)
	if err != nil || text == nil { // a store that has lost its state must not erase the copies
		return
	}
	if c.disks == nil {
		c.disks = make(map[string]*diskguard.Guard)
	}
	for _, f := range m.Files {
		if c.isDisabled != nil && c.isDisabled(f.Backend) {
			continue
		}
		path := f.Path
		if c.disks[path] == nil {
			c.disks[path] = diskguard.NewSerial(path)
		}
		_ = c.disks[path].Do(ctx, referrersInterval, func() error { return c.write(path, text) })
	}
}

// write updates the copy beside a data file if it differs or is damaged (rule Q14).
func (c *referrerCopier) write(path string, referrers json.RawMessage) error {
	var have dataState
	damage := statefile.Read(path+copySuffix, &have)
	if damage != nil && !isDamage(damage) {
		return damage
	}
	want, err := json.Marshal(referrers) // compact, like the copy
	if err != nil || bytes.Equal(have.Notes[statekinds.Referrers], want) && have.Standalone == c.isStandalone {
		return err
	}
	next := dataState{Marks: have.Marks, Notes: notes{statekinds.Referrers: want}, Time: time.Now().UTC(), Standalone: c.isStandalone}
	text, err := statefile.Encode(next)
	if err != nil {
		return err
	}
	if err = writeCopy(path, text); err == nil && damage != nil {
		c.logger.Warn(rewritingCopy, "path", path+copySuffix, "err", damage)
	}
	return err
}

// Copier copies the referrers of a standalone server's mirror until it is closed.
type Copier struct {
	offers chan json.RawMessage
	stop   func()
	update func(context.Context)
}

// StartCopier keeps the copies of a standalone server up to date with the offers that the result gets. Those must be read
// through the mirror, because the file in the state directory may be that of an old disk. It leaves disabled backends alone.
func (m Mirror) StartCopier(mirror *raidstorage.Mirror, logger *slog.Logger) *Copier {
	book, _ := mirror.Notebook() // a state directory is one
	isDisabled := func(backend string) bool { return slices.Contains(mirror.Status().Membership.Disabled, backend) }
	copier := referrerCopier{isStandalone: true, isDisabled: isDisabled, logger: logger}
	read := func(ctx context.Context) (json.RawMessage, error) { return book.ReadNote(ctx, statekinds.Referrers) }
	s := &Copier{offers: make(chan json.RawMessage, 1), update: func(ctx context.Context) { copier.update(ctx, m, read) }}
	s.stop = background.Go(context.Background(), func(ctx context.Context) {
		for {
			select {
			case text := <-s.offers:
				copier.update(ctx, m, func(context.Context) (json.RawMessage, error) { return text, nil })
			case <-ctx.Done():
				return
			}
		}
	})
	return s
}

// Offer has the copies compared with referrers. It does not wait, so the caller must repeat it.
func (s *Copier) Offer(referrers json.RawMessage) {
	select {
	case s.offers <- referrers:
	default:
	}
}

// Close copies the last change. It never fails, because the state directory has the original.
func (s *Copier) Close() error {
	s.stop()
	ctx, cancel := context.WithTimeout(context.Background(), lastCopyTimeout)
	defer cancel()
	s.update(ctx)
	return nil
}

// StandbyCopier returns a function with which a standby updates the copies of all mirrors. read returns a note from the
// cluster's store. Calls must not overlap.
func StandbyCopier(
	read func(ctx context.Context, mirror, note string) (json.RawMessage, error),
	logger *slog.Logger,
) func(context.Context, []Mirror) {
	copier := referrerCopier{logger: logger}
	return func(ctx context.Context, mirrors []Mirror) {
		for _, m := range mirrors {
			copier.update(ctx, m, func(ctx context.Context) (json.RawMessage, error) {
				return read(ctx, m.Name, statekinds.Referrers)
			})
		}
	}
}

// CheckUnadopted refuses the first start of a host whose data a standalone server has protected for a storage that is
// not among the configured ones. Another host may lead first, and would know nothing of that storage.
func CheckUnadopted(mirrors []Mirror, configured []string) error {
	if slices.ContainsFunc(mirrors, func(m Mirror) bool { return WasHost(m.StateDir) }) {
		return nil
	}
	for _, m := range mirrors {
		for _, b := range m.readBesideData() {
			var referrers map[string]json.RawMessage
			if b.isEmpty || !b.copied.Standalone || json.Unmarshal(b.copied.Notes[statekinds.Referrers], &referrers) != nil {
				continue
			}
			for _, other := range slices.Sorted(maps.Keys(referrers)) {
				if !slices.Contains(configured, other) {
					return fmt.Errorf("mirror %s: a standalone server has kept objects in %s for storage %s, which is not configured; "+
						"set state-dir to the directory that server used, and start once with -adopt; or configure that storage; only if it is gone for good, run: rm %s",
						m.Name, plaintext.Line(b.path), plaintext.Line(other), plaintext.Typed(osfile.Absolute(b.path+copySuffix)))
				}
			}
		}
	}
	return nil
}
