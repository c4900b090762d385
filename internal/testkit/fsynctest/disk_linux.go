package fsynctest

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

// Disk compares a directory tree with what fsyncs have made durable.
type Disk struct {
	t testing.TB

	mu      sync.Mutex // guards the fields below
	root    string
	durable map[inode]node
	pinned  map[inode]bool
	syncs   []fsync
}

type inode struct{ device, number uint64 }

// node is the state of a file or a directory.
type node struct {
	path     string
	contents string           // identifies those of a file; empty if it has none
	names    map[string]inode // of a directory
}

// fsync describes the moment of one call.
type fsync struct {
	pending []string // all changes that were not durable before it
	flushed []string // those that it has made durable
}

// Watch takes the present contents of dir as durable, and forgets all earlier changes.
func (d *Disk) Watch(dir string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.root = dir
	d.syncs = nil
	d.durable = d.scan()
}

// WantDurable fails the test if a power cut could undo a change that matches none of the patterns in except, or
// if nothing has become durable since Watch.
func (d *Disk) WantDurable(except ...string) {
	d.t.Helper()
	syncs := d.history()
	for _, change := range syncs[len(syncs)-1].pending {
		if !slices.ContainsFunc(except, func(pattern string) bool { return matches(pattern, change) }) {
			d.t.Errorf("a power cut could undo %q", change)
		}
	}
	if !slices.ContainsFunc(syncs, func(s fsync) bool { return len(s.flushed) > 0 }) {
		d.t.Error("no change has become durable")
	}
}

// WantOrder fails the test unless each change has become durable, and did so before the next one was made. It
// considers the first change that matches each pattern.
func (d *Disk) WantOrder(patterns ...string) {
	d.t.Helper()
	syncs := d.history()
	previous := -1
	for i, pattern := range patterns {
		made := slices.IndexFunc(syncs, func(s fsync) bool { return matches(pattern, s.pending...) })
		durable := slices.IndexFunc(syncs, func(s fsync) bool { return matches(pattern, s.flushed...) })
		switch {
		case durable < 0:
			d.t.Errorf("no fsync has made %q durable; the fsyncs are%v", pattern, syncs)
			return
		case made <= previous:
			d.t.Errorf("a power cut could keep %q and undo %q; the fsyncs are%v", pattern, patterns[i-1], syncs)
		}
		previous = durable
	}
}

// String implements fmt.Stringer.
func (s fsync) String() string { return fmt.Sprintf("\n%q of %q", s.flushed, s.pending) }

func matches(pattern string, changes ...string) bool {
	expression := strings.ReplaceAll(regexp.QuoteMeta(pattern), `\*`, ".*")
	return slices.ContainsFunc(changes, regexp.MustCompile("^"+expression+"$").MatchString)
}

// history returns the fsyncs so far, and a last element for the present.
func (d *Disk) history() []fsync {
	d.mu.Lock()
	defer d.mu.Unlock()
	var present fsync
	for id, now := range d.scan() {
		present.pending = append(present.pending, now.changesSince(d.durable[id])...)
	}
	return append(slices.Clone(d.syncs), present)
}

// sync makes the file or directory at path durable, or all of them if path is empty.
func (d *Disk) sync(path string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var target unix.Stat_t
	if d.root == "" || path != "" && unix.Stat(path, &target) != nil {
		return
	}
	var s fsync
	for id, now := range d.scan() {
		changes := now.changesSince(d.durable[id])
		s.pending = append(s.pending, changes...)
		if path == "" || id == inodeOf(&target) {
			s.flushed = append(s.flushed, changes...)
			d.durable[id] = now
		}
	}
	d.syncs = append(d.syncs, s)
}

func (n node) changesSince(old node) (changes []string) {
	if n.contents != old.contents {
		changes = append(changes, "write "+n.path)
	}
	for name, id := range n.names {
		if old.names[name] != id {
			changes = append(changes, "create "+filepath.Join(n.path, name))
		}
	}
	for name := range old.names {
		if _, exists := n.names[name]; !exists {
			changes = append(changes, "remove "+filepath.Join(n.path, name))
		}
	}
	return changes
}

// scan reads the tree. It omits what other goroutines remove meanwhile.
func (d *Disk) scan() map[inode]node {
	tree := make(map[inode]node)
	d.visit(tree, ".")
	return tree
}

func (d *Disk) visit(tree map[inode]node, path string) (id inode, exists bool) {
	full := filepath.Join(d.root, path)
	info, err := os.Lstat(full)
	if err != nil {
		return id, false
	}
	if id, exists = d.pin(full); !exists {
		return id, false
	}
	n := node{path: path, names: make(map[string]inode)}
	switch {
	case info.IsDir():
		entries, _ := os.ReadDir(full)
		for _, entry := range entries {
			if child, exists := d.visit(tree, filepath.Join(path, entry.Name())); exists {
				n.names[entry.Name()] = child
			}
		}
	case info.Mode().IsRegular() && info.Size() > 0:
		n.contents = fingerprint(full, info)
	}
	tree[id] = n
	return id, true
}

// fingerprint includes the time, which reveals a file that was written over with the same bytes.
func fingerprint(path string, info fs.FileInfo) string {
	contents, _ := os.ReadFile(path)
	return fmt.Sprint(info.ModTime(), sha256.Sum256(contents))
}

// pin returns the inode at path, and keeps it open until the process ends, so that no later file gets its number.
func (d *Disk) pin(path string) (id inode, exists bool) {
	fd, err := unix.Open(path, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return id, false
	}
	var stat unix.Stat_t
	err = unix.Fstat(fd, &stat)
	id = inodeOf(&stat)
	if err != nil || d.pinned[id] {
		unix.Close(fd)
		return id, err == nil
	}
	d.pinned[id] = true
	return id, true
}

func inodeOf(stat *unix.Stat_t) inode { return inode{uint64(stat.Dev), stat.Ino} }
