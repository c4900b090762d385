package migrate

// A first start inherits the state that lies beside the data files: a leader's copy (copy.go), or the referrers
// of a file that was served without a mirror.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"

	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// unknownReferrers stands in for referrers that could not be read. It names a storage that is absent, so packs keep
// all garbage until an operator forgets it (rule K21).
const unknownReferrers = `{"unknown":{}}`

// besideFile is what lies beside one data file.
type besideFile struct {
	path      string
	isFull    bool      // its backend has that role
	isReached bool      // its directory could be searched
	isEmpty   bool      // the data file is known to be missing or empty
	hasNotes  bool      // the file for the copy exists, whatever it holds
	copied    dataState // its Time is zero unless a copy was read
	plain     dataState // the referrers from a time without a mirror
	err       error
}

// besideData is what lies beside the data files of a mirror.
type besideData []besideFile

// readBesideData examines the data files of m. It omits a spare or an asynchronous backend
// that is out of reach, because only a forced start can take its data.
func (m Mirror) readBesideData() (all besideData) {
	for _, f := range m.Files {
		read := func() (besideFile, error) { return f.readBeside(), nil }
		found, err := diskguard.Call(context.Background(), diskguard.New(""), limits.DiskTimeout, read, nil)
		found.path = f.Path
		if err != nil {
			found.err = fmt.Errorf("no response from the disk that holds %s; repair it, or remove that backend from the configuration",
				plaintext.Line(f.Path))
		}
		if found.isFull = f.IsFull; found.isFull || found.isReached || m.IsForced {
			all = append(all, found)
		}
	}
	return all
}

func (f File) readBeside() (b besideFile) {
	info, err := os.Stat(f.Path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return besideFile{err: f.Explain(err)}
	}
	b.isReached, b.isEmpty = true, err != nil || info.Size() <= limits.EmptyFileBytes
	_, err = os.Lstat(f.Path + copySuffix)
	b.hasNotes = err == nil
	if b.err = readNoteBeside(f.Path+copySuffix, &b.copied); b.err != nil {
		return besideFile{isReached: true, isEmpty: b.isEmpty, hasNotes: b.hasNotes, err: b.err}
	}
	plain := f.Path + "." + statekinds.Referrers
	info, err = os.Stat(plain)
	if errors.Is(err, fs.ErrNotExist) {
		return b
	}
	b.err = err
	if err == nil && info.ModTime().After(b.copied.Time) {
		var text json.RawMessage
		b.err = readNoteBeside(plain, &text)
		if text != nil {
			b.plain = dataState{Notes: notes{statekinds.Referrers: text}, Time: info.ModTime()}
		}
	}
	return b
}

func readNoteBeside(path string, into any) error {
	err := statefile.Read(path, into)
	if err == nil {
		return nil
	}
	path = osfile.Absolute(path)
	return fmt.Errorf("%w; make that file readable or, only if all databases that refer to this one are configured, run: mv %s %s",
		err, plaintext.Typed(path), plaintext.Typed(path+".damaged"))
}

// isNew reports that there are data files, and that all are missing or empty: whatever is left describes another database.
func (all besideData) isNew() bool {
	for _, b := range all {
		if !b.isEmpty {
			return false
		}
	}
	return len(all) > 0
}

// state returns the state to inherit. If a read has failed and no copy makes up for it, a pack could remove what an absent
// database needs. That is an error unless the start is forced or does without that backend, because a dead disk must not
// prevent such a start.
func (all besideData) state(isForced bool, logger *slog.Logger) (latest dataState, err error) {
	if all.isNew() {
		return latest, nil
	}
	for _, b := range all {
		if b.copied.Time.After(latest.Time) {
			latest = b.copied
		}
	}
	hasCopy := !latest.Time.IsZero()
	for _, b := range all {
		if !b.plain.Time.After(latest.Time) {
			continue
		}
		// The other notes may be outdated. So may these referrers, because cp gives an old file a new time.
		latest.Notes = latest.Notes.referrers()
		if err := latest.addReferrers(b.plain.Notes[statekinds.Referrers]); err != nil {
			return latest, err
		}
	}
	for _, b := range all {
		switch {
		case b.err == nil:
		case hasCopy:
			logger.Warn("cannot read the notes beside a data file; using another copy", "path", b.path, "err", b.err)
		case isForced, !b.isFull:
			logger.Warn("cannot read the notes beside a data file; packs keep all garbage for a storage named unknown", "path", b.path, "err", b.err)
			if err := latest.addReferrers(json.RawMessage(unknownReferrers)); err != nil {
				return latest, err
			}
		default:
			return latest, fmt.Errorf("cannot determine which databases refer to this one: %w", b.err)
		}
	}
	return latest, nil
}

// addReferrers merges newer referrers into those of s.
func (s *dataState) addReferrers(text json.RawMessage) (err error) {
	if s.Notes == nil {
		s.Notes = make(notes)
	}
	if have := s.Notes[statekinds.Referrers]; have != nil {
		text, err = mergeReferrers(text, have, nil)
	}
	s.Notes[statekinds.Referrers] = text
	return err
}

// removeCopies removes the copies that were read. A standalone server has inherited them, and keeps only the referrers up to date.
func (all besideData) removeCopies() {
	for _, b := range all {
		if !b.copied.Time.IsZero() {
			_ = diskguard.New(b.path).Release(func() error { return os.Remove(b.path + copySuffix) }) // a leftover only keeps garbage
		}
	}
}
