package filestorage

import (
	"context"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/replica/auxfile"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
)

const (
	// keptBudget bounds what a verification reads of the files that are kept only for an operator. Nothing could repair
	// them, and a Data.fs.old is larger than the log.
	keptBudget = 16 << 20
	// leastKeptCost is what a file counts towards that, for its seek.
	leastKeptCost = 64 << 10
)

// CheckFiles implements sumkeeper.Keeper.
func (k *sumKeeper) CheckFiles(ctx context.Context) error {
	s := k.s
	if err := s.enterContext(ctx); err != nil {
		return err
	}
	defer s.calls.Done()
	if s.peers == nil {
		return nil
	}
	c, notes := s.data.FileChecker(s.peers), s.path+statekinds.NotesSuffix
	// The contents of the other markers do not matter, or only until the next open.
	err := c.Check(ctx,
		auxfile.File{Path: s.path + indexsaver.SumsSuffix, Validate: logfile.ValidateSums, Rewrite: s.rewriteSums},
		auxfile.File{Path: s.path + indexsaver.Suffix, Validate: validateIndexFile, Rewrite: s.rewriteIndex},
		s.data.LockFile(),
		auxfile.File{Path: s.path + unsweptSuffix, Rewrite: auxfile.FromCache(s.path + unsweptSuffix)},
		auxfile.File{Path: s.path + journalSuffix},
		// The server keeps this file, and replaces it within seconds if an ordinary read shows the damage.
		auxfile.File{Path: notes, Validate: statefile.Validate, Rewrite: rewriteNotes(notes)},
	)
	if err == nil {
		err = s.blobs.CheckFiles(ctx, c)
	}
	if err != nil {
		return err
	}
	kept, err := diskguard.Call(ctx, c.Disk, 0, func() ([]auxfile.File, error) { return s.keptFiles(ctx), nil }, nil)
	if err != nil {
		return err
	}
	return c.Check(ctx, kept...)
}

func validateIndexFile(r io.Reader, size int64) error { return oidindex.Validate(r, size, tidOrderLen) }

func (s *Storage) rewriteSums(context.Context, auxfile.Damage) error {
	s.mu.RLock()
	s.f.savedSums.Store(nil)
	s.mu.RUnlock()
	return s.saveSums()
}

func (s *Storage) rewriteIndex(ctx context.Context, _ auxfile.Damage) error {
	return s.saver.SaveNow(func() { deadline.Report(ctx) })
}

// rewriteNotes returns a function that rewrites the file at path from the page cache, if that has it intact.
func rewriteNotes(path string) func(context.Context, auxfile.Damage) error {
	return func(_ context.Context, d auxfile.Damage) error {
		if err := statefile.Read(path, new(any)); err != nil {
			return d.Err
		}
		return auxfile.WriteBack(path)
	}
}

// keptFiles returns the set-aside blocks, the saved logs and the log before the last pack, as far as they fit into
// keptBudget. It omits their blobs: those were moved with their bad sectors, which would be reported for ever.
func (s *Storage) keptFiles(ctx context.Context) (files []auxfile.File) {
	roots := append(withSuffixes(s.path, `^\.damaged\d+$`), withSuffixes(s.path, `^\.tr\d+(\.note)?$`)...)
	left := int64(keptBudget)
	for _, root := range append(roots, s.data.RealPath()+oldSuffix) {
		_ = filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error { // it skips what it cannot list
			deadline.Report(ctx)
			if left < leastKeptCost || ctx.Err() != nil {
				return fs.SkipAll
			}
			if err != nil || !e.Type().IsRegular() {
				return nil
			}
			if info, err := e.Info(); err == nil && info.Size() <= left {
				files, left = append(files, auxfile.File{Path: path}), left-max(info.Size(), leastKeptCost)
			}
			return nil
		})
	}
	return files
}

// withSuffixes returns the paths that consist of path and a suffix that matches pattern.
func withSuffixes(path, pattern string) (paths []string) {
	dir, base := filepath.Split(path)
	entries, _ := os.ReadDir(filepath.Clean(dir))
	wanted := regexp.MustCompile(pattern)
	for _, e := range entries {
		if suffix, ok := strings.CutPrefix(e.Name(), base); ok && wanted.MatchString(suffix) {
			paths = append(paths, path+suffix)
		}
	}
	return paths
}
