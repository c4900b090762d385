// Package setaside keeps the bytes that repairs replace (rule Q7), because a repair can take a deliberate change
// for damage. Only an operator removes them. They are in these places:
//
//	Data.fs.damagedN              the journal of a repaired record, or blocks of the log
//	BLOBS/damaged/OID-TID.N       a hard link to a replaced blob, which the blob store makes
//	BLOBS/damaged/OID-TID.N.copy  the same where a link is impossible
//
// A file of blocks begins with a line of text. Each block follows as a line "offset %d length %d", its bytes
// and a newline.
package setaside

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

const (
	// Limit bounds the bytes that are kept for one storage. Hard links do not count, because they are made
	// without writing anything.
	Limit = 1 << 30

	// BlobDir is the subdirectory of the blob directory. Like tmp, it is no object's directory, even to Python.
	BlobDir = "damaged"
	// CopySuffix marks the files in BlobDir that count towards the limit.
	CopySuffix = ".copy"

	suffix     = ".damaged"
	blocksHead = "Blocks of a FileStorage, as they were before their repair.\n"
)

// Store is the set-aside data of one storage. It is safe for concurrent use.
type Store struct {
	dataFile, blobDir string
	sync              bool

	mu     sync.Mutex // held while a name is chosen and used; guards the fields below
	number int        // of the latest name
	blocks string     // the file to which this Store appends, or ""
	size   int64      // of that file

	usageMu sync.Mutex // guards usage; acquired after mu
	usage   usage
}

// New returns the store of a data file and its blob directory, which may be empty. It does no I/O.
func New(dataFile, blobDir string, sync bool) *Store {
	return &Store{dataFile: dataFile, blobDir: blobDir, sync: sync}
}

// LimitError reports that a repair would exceed [Limit].
type LimitError struct{ Places string }

func (e *LimitError) Error() string {
	return fmt.Sprintf("the data that repairs have replaced would exceed %d MiB; check the disk, then inspect %s and move them away", Limit>>20, e.Places)
}

// usage is the result of listing the files that count towards the limit. Many repairs would list many files each, so a
// listing serves one further repair for every entriesPerReuse of its entries.
type usage struct {
	log, copies int64 // bytes; log includes all that was admitted since
	reuses      int
	listed      time.Time
}

const (
	entriesPerReuse = 64
	// maxUsageAge is how long it takes at most to notice that an operator has moved files away.
	maxUsageAge = time.Minute
)

// Admit returns a [*LimitError] unless n more bytes may be kept.
func (s *Store) Admit(n int64) error {
	s.usageMu.Lock()
	defer s.usageMu.Unlock()
	u, blobs := &s.usage, filepath.Join(s.blobDir, BlobDir)
	if u.reuses--; u.reuses < 0 || time.Since(u.listed) > maxUsageAge {
		prefix := filepath.Base(s.dataFile) + suffix
		*u = usage{listed: time.Now()}
		u.log = u.sizeOfAll(filepath.Dir(s.dataFile), func(name string) bool { return strings.HasPrefix(name, prefix) })
		if s.blobDir != "" {
			u.copies = u.sizeOfAll(blobs, func(name string) bool { return strings.HasSuffix(name, CopySuffix) })
		}
	}
	if u.log+u.copies+n <= Limit {
		u.log += n
		return nil
	}
	places := s.dataFile + suffix + "*"
	if u.copies > 0 {
		places += " and " + filepath.Join(blobs, "*"+CopySuffix)
	}
	return &LimitError{places}
}

func (u *usage) sizeOfAll(dir string, counts func(name string) bool) (total int64) {
	entries, _ := os.ReadDir(dir) // writing there reports the error
	u.reuses += len(entries) / entriesPerReuse
	for _, e := range entries {
		if !counts(e.Name()) {
			continue
		}
		if info, err := e.Info(); err == nil {
			total += info.Size()
		}
	}
	return total
}

// KeepFile durably renames a complete file beside the log to the next free name, and returns that.
func (s *Store) KeepFile(path string) (kept string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if kept, err = s.freeName(); err != nil {
		return "", err
	}
	if err := os.Rename(path, kept); err != nil {
		return "", err
	}
	return kept, osfile.SyncParent(kept)
}

// freeName returns a name that is not in use. The search continues from the latest, unless an operator has moved that away.
func (s *Store) freeName() (string, error) {
	name := func() string { return s.dataFile + suffix + strconv.Itoa(s.number) }
	if _, err := os.Lstat(name()); err != nil {
		s.number = 0
	}
	for ; ; s.number++ {
		if _, err := os.Lstat(name()); errors.Is(err, fs.ErrNotExist) {
			return name(), nil
		} else if err != nil {
			return "", err
		}
	}
}

// Block is a part of the log.
type Block struct {
	Offset int64
	Data   []byte
}

// KeepBlocks durably appends blocks to a file, and returns its path.
func (s *Store) KeepBlocks(blocks []Block) (kept string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var text []byte
	if info, err := os.Lstat(s.blocks); err != nil || info.Size() != s.size { // an operator may have moved it away
		if s.blocks, err = s.freeName(); err != nil {
			return "", err
		}
		s.size, text = 0, []byte(blocksHead)
	}
	for _, b := range blocks {
		text = fmt.Appendf(text, "offset %d length %d\n%s\n", b.Offset, len(b.Data), b.Data)
	}
	if err = s.Admit(int64(len(text))); err == nil {
		err = s.appendLocked(text)
	}
	if err != nil {
		if s.size == 0 {
			s.blocks = ""
		}
		return "", err
	}
	s.size += int64(len(text))
	return s.blocks, nil
}

// appendLocked appends text to s.blocks, or leaves that as it was.
func (s *Store) appendLocked(text []byte) error {
	f, err := osfile.CreateLike(s.blocks, os.O_WRONLY, s.dataFile)
	if err != nil {
		return err
	}
	if _, err = f.WriteAt(text, s.size); err == nil && s.sync {
		err = osfile.Datasync(f)
	}
	if err = errors.Join(err, f.Close()); err == nil && s.sync && s.size == 0 {
		err = osfile.SyncParent(s.blocks)
	}
	switch {
	case err == nil:
		return nil
	case s.size == 0:
		return errors.Join(err, os.Remove(s.blocks))
	}
	return errors.Join(err, os.Truncate(s.blocks, s.size))
}
