package main

// "zeoraid check" samples the references between databases, to suggest <site> sections and to test the existing
// ones. That is too expensive for config.Check, which a server repeats.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/storage"
)

// defaultSampleTime is short, because scripts run the check before each start.
const defaultSampleTime = 5 * time.Second

// siteAdvice is the part of the result that never affects the exit status.
type siteAdvice struct {
	Notes     []string `json:"notes,omitempty"`
	Suggested []string `json:"suggested_sites,omitempty"` // lines for the configuration
}

func (a siteAdvice) print(w io.Writer, path string) {
	for _, note := range a.Notes {
		printLine(w, "%s: note: %s", path, note)
	}
	for _, line := range a.Suggested {
		printLine(w, "%s", line)
	}
}

// checkSites reads the local files for at most limit. cfg may be nil.
func checkSites(ctx context.Context, cfg *config.Config, limit time.Duration) (advice siteAdvice, warnings []config.Fault) {
	if cfg == nil || limit <= 0 || len(cfg.Storages) < 2 || len(cfg.Storages) == 2 && len(cfg.Sites) == 0 {
		return advice, nil
	}
	all, declared, surveys := sampleStorages(ctx, cfg, limit), cfg.SiteMap(), make(map[string]sites.Survey)
	var undeclared []string
	for _, s := range all {
		surveys[s.Name] = s.Survey
	}
	samplesOf := func(storage string) sites.Samples { return surveys[storage].Samples }
	for _, s := range all {
		if !declared.Declared(s.Name) {
			undeclared = append(undeclared, s.Name)
		}
		for _, name := range slices.Sorted(maps.Keys(s.Samples)) {
			if t := declared.Judge(s.Name, name, samplesOf); t.Cause != "" && name != "" {
				warnings = append(warnings, siteFault(cfg, t))
			}
		}
	}
	if len(all) == 2 {
		return advice, warnings
	}
	suggests := undeclared != nil && slices.ContainsFunc(all, func(s *sampledStorage) bool { return len(s.Samples) > 0 })
	for _, s := range all {
		if errors.Is(s.err, context.DeadlineExceeded) {
			advice.Notes = append(advice.Notes, fmt.Sprintf("storage %s was searched only in part for references between databases; if its disk responds, raise -sample-time from %v", s.Name, limit))
		} else if s.err != nil && suggests || errtype.Is[*storage.CorruptError](s.err) {
			advice.Notes = append(advice.Notes, fmt.Sprintf("cannot search storage %s for references between databases: %v", s.Name, s.err))
		}
	}
	if suggests {
		suggestion := declared.Suggest(surveys)
		advice.Suggested = suggestion.Lines
		advice.Notes = append(advice.Notes, "packs may keep garbage, because databases refer to each other and these storages are in no <site>: "+strings.Join(undeclared, ", "))
		if suggestion.Ambiguous {
			advice.Notes = append(advice.Notes, "several storages fit equally well, or were not read; replace each CHOOSE FROM and its list with one storage, and declare the others in their own sites")
		}
		advice.Notes = append(advice.Notes, "the references support the sections below; compare them with each site's zope.conf before you add them, because a mounted database without references looks unrelated")
	}
	return advice, warnings
}

// siteFault returns the warning about the line of cfg that t contradicts.
func siteFault(cfg *config.Config, t sites.Target) config.Fault {
	f := config.Fault{Message: t.Cause, Hint: "compare the section with the site's zope.conf"}
	for _, site := range cfg.Sites {
		for _, d := range site.Databases {
			for _, pos := range []config.Pos{site.Pos, d.Pos} {
				if t.Line == sites.Line(pos.File, pos.Line) {
					f.Pos = pos
				}
			}
		}
	}
	return f
}

// sampledStorage is a storage whose references are read from one of its local files.
type sampledStorage struct {
	config.Storage
	sites.Survey
	file    *filestorage.Storage // nil if none could be opened
	disk    *diskguard.Guard
	targets map[storage.OID][]byte // its records of the objects that the others refer to; nil for a missing one
	err     error                  // why the results are incomplete
}

// sampleStorages reads all storages concurrently. Each step has its own deadline, so that a large file or a hung
// disk leaves time for the later ones.
func sampleStorages(ctx context.Context, cfg *config.Config, limit time.Duration) (all []*sampledStorage) {
	for _, v := range cfg.Here() {
		all = append(all, &sampledStorage{Storage: v, disk: diskguard.New(v.Name), targets: make(map[storage.OID][]byte)})
	}
	start := time.Now()
	until := func(elapsed time.Duration, step func(*sampledStorage, context.Context) error) {
		ctx, cancel := context.WithDeadline(ctx, start.Add(elapsed))
		defer cancel()
		var group sync.WaitGroup
		for _, s := range all {
			group.Go(func() {
				if err := step(s, ctx); s.err == nil {
					s.err = err
				}
			})
		}
		group.Wait()
	}
	until(limit/2, (*sampledStorage).open)
	until(limit/4*3, (*sampledStorage).scan)
	until(limit, func(s *sampledStorage, ctx context.Context) error {
		if s.file == nil {
			return nil
		}
		defer s.disk.Release(s.file.Close) // nothing was written
		return s.loadTargets(ctx, all)
	})
	for _, s := range all {
		// Otherwise a session storage would be a candidate for every name.
		countsAsEmpty := s.isVolatile() && !cfg.SiteMap().Declared(s.Name)
		for _, sample := range s.samplesOfOthers(all) {
			if record, known := s.targets[sample.To]; known || countsAsEmpty {
				sample.Note(s.Name, record)
			}
		}
	}
	return all
}

// isVolatile reports whether s is empty after a restart.
func (s *sampledStorage) isVolatile() bool {
	switch s.Kind.(type) {
	case *config.FileStorage, *config.Mirror, *config.ZEOClient:
		return false
	}
	return true
}

// open opens the local file with the latest transaction, because a backend may be out of sync.
func (s *sampledStorage) open(ctx context.Context) error {
	backends := []config.Storage{s.Storage}
	if m, ok := s.Kind.(*config.Mirror); ok {
		backends = m.Members
	}
	files, errs := make([]*filestorage.Storage, len(backends)), make([]error, len(backends))
	discard := func(f *filestorage.Storage) { s.disk.Release(f.Close) } // nothing was written
	var group sync.WaitGroup
	for i, b := range backends {
		if v, ok := b.Kind.(*config.FileStorage); ok {
			group.Go(func() {
				files[i], errs[i] = diskguard.Call(ctx, diskguard.New(v.Path), 0, func() (*filestorage.Storage, error) {
					return filestorage.Open(ctx, v.Path, filestorage.Options{ReadOnly: true})
				}, discard)
			})
		}
	}
	group.Wait()
	var latest storage.TID
	for _, f := range slices.DeleteFunc(files, func(f *filestorage.Storage) bool { return f == nil }) {
		if last, _ := f.LastTID(context.WithoutCancel(ctx)); s.file == nil || last > latest { // it is in memory
			s.file, f, latest = f, s.file, last
		}
		if f != nil {
			discard(f)
		}
	}
	err := errors.Join(errs...)
	if err != nil && s.file != nil && latest == 0 { // a new backend shows nothing about the others
		discard(s.file)
		s.file = nil
	}
	if s.Unread = s.file == nil; !s.Unread {
		return nil
	}
	return err
}

// scan samples the references of s, and keeps what it has found when ctx is done.
func (s *sampledStorage) scan(ctx context.Context) error {
	if s.file == nil {
		return nil
	}
	var mu sync.Mutex // guards found, which an abandoned call may still change
	found := make(sites.Samples)
	err := s.disk.Do(ctx, 0, func() error {
		return eachReferrer(ctx, s.file, func(scanner *pickleref.Scanner, oid storage.OID, tid storage.TID) {
			mu.Lock()
			defer mu.Unlock()
			found.Add(scanner, oid, tid)
		})
	})
	mu.Lock()
	defer mu.Unlock()
	s.Samples = found.Clone()
	s.Unread = err != nil && len(found) == 0
	return err
}

// eachReferrer visits the current revision of each object that has ever referred to another database. A pack may
// have removed the targets of older revisions. It continues after an unreadable record, and then returns its error.
func eachReferrer(ctx context.Context, file storage.Storage, visit func(*pickleref.Scanner, storage.OID, storage.TID)) (unreadable error) {
	var scanner pickleref.Scanner
	var local []storage.OID
	refers := func(record []byte) bool {
		if len(record) == 0 {
			return false
		}
		var err error
		local, err = scanner.References(local[:0], record)
		if unreadable == nil {
			unreadable = err
		}
		return err == nil && len(scanner.Foreign()) > 0
	}
	seen := make(map[storage.OID]bool)
	for txn, err := range file.Iterate(ctx, 0, storage.MaxTID) {
		if err != nil {
			return err
		}
		for rec, err := range txn.Records {
			if err != nil {
				return err
			}
			if seen[rec.OID] || !refers(rec.Data) {
				continue
			}
			seen[rec.OID] = true
			current, err := file.LoadBefore(ctx, rec.OID, storage.MaxTID)
			if err != nil && !errtype.Is[*storage.NotFoundError](err) {
				return err
			}
			if refers(current.Data) {
				visit(&scanner, rec.OID, current.Serial)
			}
		}
	}
	return unreadable
}

func (s *sampledStorage) samplesOfOthers(all []*sampledStorage) (samples []*sites.Sample) {
	for _, other := range all {
		for _, list := range other.Samples {
			for i := 0; i < len(list) && other != s; i++ {
				samples = append(samples, &list[i])
			}
		}
	}
	return samples
}

// loadTargets fills s.targets.
func (s *sampledStorage) loadTargets(ctx context.Context, all []*sampledStorage) error {
	for _, sample := range s.samplesOfOthers(all) {
		rev, err := diskguard.Call(ctx, s.disk, 0, func() (storage.Revision, error) { return s.file.LoadBefore(ctx, sample.To, storage.MaxTID) }, nil)
		if err != nil && !errtype.Is[*storage.NotFoundError](err) {
			return err
		}
		s.targets[sample.To] = slices.Clone(rev.Data[:min(len(rev.Data), pickleref.MaxClassPickle)])
	}
	return nil
}
