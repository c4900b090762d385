// Package olddata finds the files beside a database that can still hold data which it has lost to a pack,
// a restore or a repair. docs/reference/files.md lists all such places for operators.
//
// A directory's size includes hard links to live blobs, so deleting it can free less. A backend that is closed or
// hangs is reported with its last list.
package olddata

import (
	"context"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
	"github.com/zeoraid/raidstorage/storage"
)

// The values of [storage.OldFile.Kind]. They are part of the status in JSON.
const (
	Packed   = "before the last pack"
	Saved    = "saved history"
	Staged   = "staged restore"
	SetAside = "set aside"
)

type repeatKey struct{}

// Repeating marks a pack that only completes an earlier one. A storage that has nothing left to remove
// then keeps the files from before that pack, which may be the operator's only way back.
func Repeating(ctx context.Context, repeats bool) context.Context {
	if !repeats {
		return ctx
	}
	return context.WithValue(ctx, repeatKey{}, true)
}

// IsRepeating reports whether [Repeating] has marked ctx.
func IsRepeating(ctx context.Context) bool { return ctx.Value(repeatKey{}) != nil }

const (
	// stepEntries is the number of files and directories that one call measures.
	stepEntries = 1 << 13
	// A directory or tree of up to fewEntries is read at each call. The result for a larger one is
	// reused for restPerEntry times its entries, which is over an hour for a million.
	fewEntries   = 256
	restPerEntry = 5 * time.Millisecond
	// listTimeout bounds the wait for the disks, which include those of no backend.
	listTimeout = time.Second
)

// rule assigns a kind to the entries of a directory whose names consist of base and a suffix that matches.
type rule struct {
	dir, base, kind string
	suffix          *regexp.Regexp
}

func (r rule) matches(dir, name string) bool {
	rest, ok := strings.CutPrefix(name, r.base)
	return ok && r.dir == dir && r.suffix.MatchString(rest)
}

// Lister lists the old files of one database. It is safe for concurrent use.
type Lister struct {
	path, blobDir, spare string
	disk                 *diskguard.Guard
	stale                atomic.Bool
	last                 atomic.Pointer[[]storage.OldFile]

	mu    sync.Mutex // held while the disk is read; guards the fields below
	rules []rule
	dirs  map[string]*listing
	trees map[string]*tree
}

// New returns a Lister for the data file at path. blobDir and spare, a result of [savedlog.Spare], may be
// empty. New does not access the disk.
func New(path, blobDir, spare string) *Lister {
	return &Lister{path: path, blobDir: blobDir, spare: spare, disk: diskguard.New(path)}
}

// makeRules names only what this program or ZODB has written, because operators delete what is listed,
// and a file such as Data.fs.catalog may be another database.
func (l *Lister) makeRules() (rules []rule) {
	dirs, suffixes := make(map[string]string), make(map[string]*regexp.Regexp) // most rules share them
	add := func(path, suffix, kind string) {
		abs, err := filepath.Abs(path)
		if err != nil {
			return
		}
		dir := filepath.Dir(abs)
		if dirs[dir] == "" {
			dirs[dir] = mounts.Resolve(dir)
		}
		if suffixes[suffix] == nil {
			suffixes[suffix] = regexp.MustCompile("^" + suffix + "$")
		}
		rules = append(rules, rule{dirs[dir], filepath.Base(abs), kind, suffixes[suffix]})
	}
	const saved = `\.tr\d+(\.blobs|\.part|\.mending)?`
	resolved := mounts.Resolve(l.path)
	for _, path := range []string{l.path, resolved} {
		add(path, `\.old`, Packed)
		add(path, `\.(staged|partial)`, Staged)
		add(path, `\.((torn|damaged|pack)\d+|tmp)`, SetAside)
	}
	for _, path := range append(savedlog.Places(resolved), l.path, l.spare) {
		if path != "" {
			add(path, saved, Saved)
		}
	}
	if l.blobDir != "" {
		add(l.blobDir, `\.old`, Packed)
		add(filepath.Join(l.blobDir, ".raidstorage-saved"), saved, Saved)
		add(filepath.Join(l.blobDir, ".raidstorage-staged"), "", Staged)
		add(filepath.Join(l.blobDir, "damaged"), "", SetAside)
	}
	return rules
}

// Forget makes the next call read everything again. It does not block.
func (l *Lister) Forget() { l.stale.Store(true) }

// List returns the old files, sorted by path. Each call continues the measurement of large directories by
// one step. While a disk does not respond, List returns its previous result, or nil. An unchanged result
// is the same pointer.
func (l *Lister) List(ctx context.Context) *[]storage.OldFile {
	_ = l.step(ctx) // the previous result stands
	return l.last.Load()
}

// Measure is like List, but takes steps until all sizes are known, a disk does not respond, or ctx is
// done. loop, which may be nil, paces the steps.
func (l *Lister) Measure(ctx context.Context, loop *turns.Loop) *[]storage.OldFile {
	for l.step(ctx) && ctx.Err() == nil {
		loop.Step(ctx)
	}
	return l.last.Load()
}

// step updates l.last, and reports whether a further step would measure more.
func (l *Lister) step(ctx context.Context) (more bool) {
	more, _ = diskguard.Call(ctx, l.disk, listTimeout, func() (bool, error) {
		l.mu.Lock()
		defer l.mu.Unlock()
		files, more := l.listLocked()
		if last := l.last.Load(); last == nil || !slices.Equal(*last, files) {
			l.last.Store(&files)
		}
		return more, nil
	}, nil)
	return more
}

func (l *Lister) listLocked() (files []storage.OldFile, more bool) {
	if l.stale.Swap(false) || l.rules == nil {
		l.rules, l.dirs, l.trees = l.makeRules(), make(map[string]*listing), nil
	}
	kinds, read := make(map[string]string), make(map[string]bool)
	for _, r := range l.rules {
		if !read[r.dir] {
			read[r.dir] = true
			maps.Copy(kinds, l.matchesIn(r.dir))
		}
	}
	files, trees, budget := []storage.OldFile{}, make(map[string]*tree), stepEntries
	for _, path := range slices.Sorted(maps.Keys(kinds)) {
		info, err := os.Lstat(path)
		if err != nil || info.Mode().IsRegular() && info.Size() == 0 {
			continue
		}
		file := storage.OldFile{Kind: kinds[path], Path: path, Bytes: info.Size(), Modified: info.ModTime().UTC()}
		if info.IsDir() {
			t := l.trees[path]
			if t == nil || !os.SameFile(t.top, info) || !t.top.ModTime().Equal(info.ModTime()) {
				t = &tree{top: info}
			}
			budget = max(budget, fewEntries) // a large tree must not hide the small ones
			file.Bytes, file.AtLeast = t.measure(path, &budget)
			trees[path], more = t, more || file.AtLeast && len(t.pending) > 0 && !t.failed
		}
		files = append(files, file)
	}
	l.trees = trees
	return files, more
}

// listing holds the kinds of the old files in a directory, by path.
type listing struct {
	kinds map[string]string
	until time.Time
}

func reusableUntil(entries int) time.Time {
	if entries <= fewEntries {
		return time.Time{}
	}
	return time.Now().Add(time.Duration(entries) * restPerEntry)
}

// matchesIn applies the rules to dir, which may be a blob directory with an entry for each object.
func (l *Lister) matchesIn(dir string) map[string]string {
	if known := l.dirs[dir]; known != nil && time.Now().Before(known.until) {
		return known.kinds
	}
	f, err := os.Open(dir)
	if err != nil {
		return nil
	}
	defer f.Close()
	kinds, entries := make(map[string]string), 0
	for err == nil {
		var names []string
		names, err = f.Readdirnames(stepEntries)
		entries += len(names)
		for _, name := range names {
			if i := slices.IndexFunc(l.rules, func(r rule) bool { return r.matches(dir, name) }); i >= 0 {
				kinds[filepath.Join(dir, name)] = l.rules[i].kind
			}
		}
	}
	l.dirs[dir] = &listing{kinds, reusableUntil(entries)}
	return kinds
}

// tree is the measurement of a directory, which can take many calls.
type tree struct {
	top fs.FileInfo

	pending []string // what the current pass has yet to visit
	entries int
	bytes   int64
	failed  bool

	exact bool // the last complete pass has read everything
	total int64
	until time.Time
}

// measure visits up to budget entries, and deducts them. Until the first pass is complete, the size is a
// lower bound.
func (t *tree) measure(top string, budget *int) (bytes int64, atLeast bool) {
	if len(t.pending) == 0 && !time.Now().Before(t.until) {
		t.pending = []string{top}
		t.entries = 0
		t.bytes = 0
		t.failed = false
	}
	for ; len(t.pending) > 0 && *budget > 0; *budget-- {
		path := t.pending[len(t.pending)-1]
		t.pending = t.pending[:len(t.pending)-1]
		if err := t.visit(path); err != nil && !os.IsNotExist(err) {
			t.failed = true
		}
		if len(t.pending) == 0 {
			t.pending = nil
			t.exact = !t.failed
			t.total = t.bytes
			t.until = reusableUntil(t.entries)
		}
	}
	if t.exact {
		return t.total, false
	}
	return t.bytes, true
}

func (t *tree) visit(path string) error {
	t.entries++
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	if !info.IsDir() {
		t.bytes += info.Size()
		return nil
	}
	entries, err := os.ReadDir(path)
	for _, e := range entries {
		t.pending = append(t.pending, filepath.Join(path, e.Name()))
	}
	return err
}
