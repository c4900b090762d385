//go:build long && linux

package filestorage_test

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
)

// powerFS models a file system after a prefix of the traced operations. After a power failure, the
// disk may hold:
//
//   - For each sector of a file, any content that it had since the last fsync. Unwritten bytes
//     beyond the old end read as zeros.
//   - For the size of a file, any size that it had since then.
//   - Any subset, in order, of the directory changes since the directory's last fsync. A rename is
//     one change, and syncing either directory makes it durable.
//
// An fsync covers the operations that preceded its start, and takes effect only when it completes. So does a
// syncfs, for all files and directories.
type powerFS struct {
	ops     []fsOp // the whole trace, for synced
	files   map[int]*powerFile
	names   map[string]int // durable names
	changes []nameChange   // not durable yet
	covered map[[2]int]int // by the index of a sync and a node, how many of that file's operations it covers
	dirs    map[int]string
}

// powerFile is a file's durable content and its pending operations.
type powerFile struct {
	durable []byte
	pending []diskWrite
	first   int // how many operations came before pending
}

// nameChange adds a name of a node, removes one, or does both atomically.
type nameChange struct {
	at         int // index of the operation
	give, take string
	node       int
}

func newPowerFS(ops []fsOp) *powerFS {
	return &powerFS{ops: ops, files: make(map[int]*powerFile), names: make(map[string]int), covered: make(map[[2]int]int),
		dirs: map[int]string{0: "."}}
}

// apply applies operation i.
func (p *powerFS) apply(i int) {
	op := p.ops[i]
	switch op.Kind {
	case "write", "truncate":
		f := p.files[op.Node]
		f.pending = append(f.pending, diskWrite{op.Off, op.Data})
	case "create":
		p.files[op.Node] = &powerFile{}
		p.changes = append(p.changes, nameChange{at: i, give: op.Path, node: op.Node})
	case "mkdir":
		p.dirs[op.Node] = op.Path
		p.changes = append(p.changes, nameChange{at: i, give: op.Path, node: op.Node})
	case "link":
		p.changes = append(p.changes, nameChange{at: i, give: op.To, node: op.Node})
	case "rename":
		p.changes = append(p.changes, nameChange{at: i, give: op.To, node: op.Node, take: op.Path})
	case "remove":
		p.changes = append(p.changes, nameChange{at: i, take: op.Path})
	case "sync":
		for node, f := range p.files {
			if node == op.Node || op.Path == wholeFS {
				p.covered[[2]int{i, node}] = f.first + len(f.pending)
			}
		}
	case "synced":
		p.synced(op.Node)
	}
}

// synced completes the fsync that started with operation i.
func (p *powerFS) synced(i int) {
	for node, f := range p.files {
		n := max(0, p.covered[[2]int{i, node}]-f.first)
		for _, w := range f.pending[:n] {
			f.durable = w.apply(f.durable)
		}
		f.pending, f.first = f.pending[n:], f.first+n
	}
	node := p.ops[i].Node
	if p.files[node] != nil {
		return
	}
	dir := p.dirs[node]
	durable := make(map[int]bool)
	for n, c := range slices.Backward(p.changes) {
		in := p.ops[i].Path == wholeFS || c.give != "" && filepath.Dir(c.give) == dir || c.take != "" && filepath.Dir(c.take) == dir
		if !durable[n] && (c.at > i || !in) {
			continue
		}
		durable[n] = true
		if c.give != "" && c.take != "" { // a rename from another directory makes its source's creation durable too
			for earlier := range n {
				if e := p.changes[earlier]; e.give == c.take || e.take == c.take {
					durable[earlier] = true
				}
			}
		}
	}
	left := p.changes[:0]
	for n, c := range p.changes {
		if durable[n] {
			c.apply(p.names)
		} else {
			left = append(left, c)
		}
	}
	p.changes = left
}

func (c nameChange) apply(names map[string]int) {
	if c.take != "" {
		delete(names, c.take)
	}
	if c.give != "" {
		names[c.give] = c.node
	}
}

// image is the content of a disk: the bytes of each file, or nil for a directory.
type image map[string][]byte

// completeImage returns the image with all operations applied.
func (p *powerFS) completeImage() image {
	return p.image(func(n int) bool { return true }, func(f *powerFile) []byte { return f.version(len(f.pending)) })
}

// image returns an image with the chosen directory changes and the given file contents.
func (p *powerFS) image(chosen func(n int) bool, content func(*powerFile) []byte) image {
	names := maps.Clone(p.names)
	for n, c := range p.changes {
		if chosen(n) {
			c.apply(names)
		}
	}
	im, contents := make(image), make(map[int][]byte)
	for _, path := range slices.Sorted(maps.Keys(names)) {
		dir := filepath.Dir(path)
		if parent, there := im[dir]; dir != "." && (!there || parent != nil) {
			continue // the directory never reached the disk
		}
		node := names[path]
		f := p.files[node]
		if f == nil {
			im[path] = nil
			continue
		}
		if contents[node] == nil { // a file with two names has one content
			contents[node] = append([]byte{}, content(f)...)
		}
		im[path] = contents[node]
	}
	return im
}

// Ways in which part of the pending writes can reach the disk.
const (
	partNone = iota
	partAll
	partFirst  // a prefix of the operations
	partSome   // each sector in either its oldest or its newest state
	partMixed  // each sector in any state
	partsCount // the number of ways
)

// sample returns one of the images that the disk may hold.
func (p *powerFS) sample(r *rand.Rand) image {
	each, names := r.IntN(partsCount+2), r.IntN(partsCount) // from partsCount up, each file chooses separately
	first, chance := r.IntN(len(p.changes)+1), r.Float64()
	if names >= partSome && r.IntN(2) == 0 {
		chance = 0.9 // nearly all
	}
	chosen := func(n int) bool {
		switch names {
		case partNone:
			return false
		case partAll:
			return true
		case partFirst:
			return n < first
		}
		return r.Float64() < chance
	}
	return p.image(chosen, func(f *powerFile) []byte {
		if each < partsCount {
			return f.sample(each, r)
		}
		return f.sample(r.IntN(partsCount), r)
	})
}

// version returns the file with the first n of the pending operations.
func (f *powerFile) version(n int) []byte {
	b := slices.Clone(f.durable)
	for _, w := range f.pending[:n] {
		b = w.apply(b)
	}
	return b
}

// sample returns one of the contents that the disk may hold.
func (f *powerFile) sample(part int, r *rand.Rand) []byte {
	n := len(f.pending)
	if n == 0 {
		return f.durable
	}
	switch part {
	case partNone:
		return f.durable
	case partAll:
		return f.version(n)
	case partFirst:
		k := 1 + r.IntN(n)
		return f.mix(func(int) int { return k - r.IntN(2) }, k-r.IntN(2)) // the last write is torn
	case partSome:
		chance := r.Float64()
		return f.mix(func(int) int {
			if r.Float64() < chance {
				return n
			}
			return 0
		}, n*r.IntN(2))
	}
	return f.mix(func(int) int { return r.IntN(n + 1) }, r.IntN(n+1))
}

// mix returns the file with each sector as it was after choose(sector) pending operations, and with
// the length that it had after size operations.
func (f *powerFile) mix(choose func(sector int) int, size int) []byte {
	longest, length, end := len(f.durable), len(f.durable), len(f.durable)
	for i, w := range f.pending {
		if w.data == nil {
			length = int(w.off)
		} else {
			length = max(length, int(w.off)+len(w.data))
		}
		longest = max(longest, length)
		if i+1 == size {
			end = length
		}
	}
	out := append(slices.Clone(f.durable), make([]byte, longest-len(f.durable))...)
	picks := make([]int, (longest+sectorSize-1)/sectorSize)
	for i := range picks {
		picks[i] = choose(i)
	}
	now := slices.Clone(f.durable)
	for i, w := range f.pending {
		now = w.apply(now)
		for s, pick := range picks {
			if pick != i+1 {
				continue
			}
			sector := out[s*sectorSize : min(len(out), (s+1)*sectorSize)]
			clear(sector)
			if s*sectorSize < len(now) {
				copy(sector, now[s*sectorSize:])
			}
		}
	}
	return out[:end]
}

// sum returns a hash of the image.
func (im image) sum() [sha256.Size]byte {
	h := sha256.New()
	for _, path := range slices.Sorted(maps.Keys(im)) {
		fmt.Fprintf(h, "%s %v %d\n", path, im[path] == nil, len(im[path]))
		h.Write(im[path])
	}
	return [sha256.Size]byte(h.Sum(nil))
}

// place replaces the contents of dir with the image. Two names become hard links only if they share
// one content slice.
func (im image) place(dir string) error {
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o777); err != nil {
		return err
	}
	placed := make(map[*byte]string)
	for _, path := range slices.Sorted(maps.Keys(im)) {
		content, full := im[path], filepath.Join(dir, path)
		var err error
		switch {
		case content == nil:
			err = os.Mkdir(full, 0o777)
		case len(content) > 0 && placed[&content[0]] != "":
			err = os.Link(placed[&content[0]], full)
		default:
			err = os.WriteFile(full, content, 0o666)
			if len(content) > 0 {
				placed[&content[0]] = full
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// imageOf reads the image of dir.
func imageOf(dir string) (image, error) {
	im := make(image)
	err := filepath.WalkDir(dir, func(path string, e os.DirEntry, err error) error {
		rel, _ := filepath.Rel(dir, path) // path is below dir
		if err != nil || rel == "." {
			return err
		}
		if e.IsDir() {
			im[rel] = nil
			return nil
		}
		content, err := os.ReadFile(path)
		im[rel] = append([]byte{}, content...)
		return err
	})
	return im, err
}

// differs describes the first difference, or returns "" if there is none.
func (im image) differs(other image) string {
	all := maps.Clone(im)
	maps.Copy(all, other)
	for _, path := range slices.Sorted(maps.Keys(all)) {
		a, inA := im[path]
		b, inB := other[path]
		if inA != inB || (a == nil) != (b == nil) || !bytes.Equal(a, b) {
			return fmt.Sprintf("%s: there %v and %v, %d and %d bytes", path, inA, inB, len(a), len(b))
		}
	}
	return ""
}
