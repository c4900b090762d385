// Package savedlog names and describes the logs that are set aside beside a Data.fs (rule O8):
//
//	Data.fs.trN        a FileStorage with the end of a history, or with all of it
//	Data.fs.trN.blobs  its blob directory, if it has blobs
//	Data.fs.trN.note   its [Note]; older versions wrote none
//
// Its tests are those of its users, mainly internal/server/restoring/staging and cmd/zeoraid/restore_site_test.go.
package savedlog

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// The suffixes of the files that accompany a saved log.
const (
	BlobsSuffix = ".blobs"
	NoteSuffix  = ".note"
)

// InstallingSuffix names the journal that lies beside a Data.fs while a restore replaces it. The file
// and its blobs may not belong together then, so it is neither opened nor created.
const InstallingSuffix = ".installing"

// RewrittenSuffix marks a data file that another program has rewritten, or that a restore has replaced, until a mirror
// trusts it (rule S15). The contents of the marker do not matter.
const RewrittenSuffix = ".rewritten"

const infix = ".tr"

// Note describes a saved log. The zero value describes a whole history.
type Note struct {
	// After is the transaction that preceded the file's first one, or 0 if there was none.
	After  storage.TID `json:"after,omitempty"`
	Digest string      `json:"digest,omitempty"` // of After, in hexadecimal; empty if it was unreadable
	// Horizon is the last packed transaction of the history.
	Horizon storage.TID `json:"horizon,omitempty"`
	// Size ties the note to its file, whose name an older version may use again.
	Size       int64 `json:"size,omitempty"`
	Unfinished bool  `json:"unfinished,omitempty"`
	// Sum is the result of [Sum] for a tail, whose transactions have no checksums of their own, or 0. Damaged means
	// that one had failed its checksum when it was saved.
	Sum     uint32 `json:"sum,omitempty"`
	Damaged bool   `json:"damaged,omitempty"`
	// BlobDir is set for the copy of a deleted file, whose blobs have stayed where they were.
	BlobDir string `json:"blob_dir,omitempty"`
	// Deleted marks such a copy. An empty note, which needs no space, has only this field.
	Deleted bool `json:"deleted,omitempty"`
}

// PublishDeleted renames the complete copy of a deleted file to path, and gives it the note n. That note is
// empty if n is, or if the disk is full.
func PublishDeleted(complete, path string, n Note) error {
	n.Deleted = true
	if n.Size == 0 || writeNote(path, complete, n) != nil {
		if f, err := osfile.CreateLike(path+NoteSuffix, os.O_WRONLY, complete); err == nil { // most logs can do without
			_ = f.Close() // nothing was written
		}
	}
	if err := os.Rename(complete, path); err != nil {
		if _, missing := os.Stat(path); missing != nil { // otherwise an earlier call has renamed it
			return err
		}
	}
	return osfile.SyncParent(path)
}

// Places returns the paths after which the copy of a deleted dataFS can be named: itself and, for each
// directory that may be gone too, a name such as first-Data.fs in its parent.
func Places(dataFS string) []string {
	all := []string{dataFS}
	for dir := filepath.Dir(dataFS); dir != filepath.Dir(dir); dir = filepath.Dir(dataFS) {
		dataFS = dir + "-" + filepath.Base(dataFS)
		all = append(all, dataFS)
	}
	return all
}

// Spare returns the path after which that copy is named if it goes to the mirror's state directory.
func Spare(stateDir, backend string) string { return filepath.Join(stateDir, backend+"-Data.fs") }

// WriteNote durably replaces the note of the saved log at path.
func WriteNote(path string, n Note) error { return writeNote(path, path, n) }

func writeNote(path, like string, n Note) error {
	text, err := json.Marshal(n)
	if err != nil {
		return err
	}
	f, err := osfile.CreateLike(path+NoteSuffix+".new", os.O_WRONLY|os.O_TRUNC, like)
	if err != nil {
		return err
	}
	_, err = f.Write(append(text, '\n'))
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return errors.Join(os.Rename(f.Name(), path+NoteSuffix), osfile.SyncParent(path))
}

// ReadNote returns the note of the saved log at path.
func ReadNote(path string) (n Note, _ error) {
	text, err := os.ReadFile(path + NoteSuffix)
	if err != nil {
		return n, err
	}
	if len(text) == 0 {
		return Note{Deleted: true}, nil
	}
	if err := json.Unmarshal(text, &n); err != nil {
		return n, fmt.Errorf("read %s: %w", path+NoteSuffix, err)
	}
	return n, nil
}

// Sum returns the CRC-32 of a file.
func Sum(path string) (uint32, error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	sum := crc32.NewIEEE()
	_, err = io.Copy(sum, f)
	return sum.Sum32(), err
}

// Verify returns a [*storage.CorruptError] if the note of the saved log at path shows that it is damaged.
func Verify(path string) error {
	note, _ := ReadNote(path) // opening the log reports the error
	if note.Sum == 0 {
		return nil
	}
	sum, err := Sum(path)
	if err == nil && (sum != note.Sum || note.Damaged) {
		err = &storage.CorruptError{Storage: path, Offset: -1, Reason: "the saved transactions fail their checksum"}
	}
	return err
}

// Live returns the Data.fs that a saved log belongs to. ok is false if path is not named like one.
func Live(path string) (dataFS string, ok bool) {
	i := strings.LastIndex(path, infix)
	if i <= 0 {
		return "", false
	}
	_, err := strconv.ParseUint(path[i+len(infix):], 10, 30)
	return path[:i], err == nil
}

// List returns the saved logs of dataFS, oldest first, without unfinished ones.
func List(dataFS string) (paths []string) {
	for _, n := range numbers(dataFS) {
		path := dataFS + infix + strconv.Itoa(n)
		note, _ := ReadNote(path) // opening the log reports the error
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() && !note.Unfinished {
			paths = append(paths, path)
		}
	}
	return paths
}

// NextSuffix returns the suffix of the next saved log, which is unused for all of paths. It fills no
// gaps, so that the numbers show the order.
func NextSuffix(paths ...string) string {
	next := 0
	for _, path := range paths {
		for _, n := range numbers(path) {
			next = max(next, n+1)
		}
	}
	return infix + strconv.Itoa(next)
}

// numbers returns the numbers of which any file exists, in ascending order.
func numbers(dataFS string) (all []int) {
	entries, _ := os.ReadDir(filepath.Dir(dataFS))
	for _, e := range entries {
		rest, ok := strings.CutPrefix(e.Name(), filepath.Base(dataFS)+infix)
		rest, _, _ = strings.Cut(rest, ".")
		if n, err := strconv.ParseUint(rest, 10, 30); ok && err == nil {
			all = append(all, int(n))
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}
