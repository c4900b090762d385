package storagetest

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/storage"
)

// shortcomings names what the tested backend lacks for each kind of fault. A field is empty if the fault can be injected.
type shortcomings struct {
	packs, blobs        string
	blobFiles, dataFile string // that the suite can damage
	files, check        string // for the removal of all its files
}

// probe finds the shortcomings of the tested backend. The pair cannot be used afterwards.
func (p *pair) probe() (lacks shortcomings) {
	unless := func(has bool, what string) string {
		if has {
			return ""
		}
		return what
	}
	tested := p.replicas[0]
	p.writeHistory()
	lacks.packs = unless(p.can.Has(Packer), "storage.Packer")
	lacks.blobs = unless(p.can.Has(BlobLoader), "storage.BlobLoader")
	lacks.blobFiles = unless(len(p.findFiles(tested.dir, isBlobFile)) > 0, "a BlobDir of filestorage")
	lacks.dataFile = unless(len(p.findFiles(tested.dir, isDataFile)) > 0, "a file of filestorage")

	p.stop()
	s, err := p.openAlone(tested)
	p.must("Open of the closed backend", err)
	_, unchecked := storage.Can[storage.Checker](s)
	kept, err := s.LastTID(p.ctx)
	p.must("LastTID", err)
	p.must("Close", s.Close())

	// Its files may be only a cache. Open fails here if the backend checks MustExist.
	p.removeFiles(tested)
	last, _ := p.lastTIDAlone(tested)
	lacks.files = unless(kept != 0 && last == 0, "data in the backend's directory")
	lacks.check = cmp.Or(lacks.files, unless(unchecked == nil, "storage.Checker"))
	return lacks
}

// openAlone opens r as a stopped mirror would at its next start.
func (p *pair) openAlone(r *replica) (storage.Storage, error) {
	return r.backend.Open(opening.ForMirror(p.ctx, true, func() {}))
}

func (p *pair) lastTIDAlone(r *replica) (storage.TID, error) {
	s, err := p.openAlone(r)
	if err != nil {
		return 0, err
	}
	last, err := s.LastTID(p.ctx)
	return last, errors.Join(err, s.Close())
}

// removeFiles leaves the directory of r empty, like the mount point of a disk that is gone.
func (p *pair) removeFiles(r *replica) {
	entries, err := os.ReadDir(r.dir)
	p.must("list the backend's files", err)
	for _, entry := range entries {
		p.must("remove the backend's files", os.RemoveAll(filepath.Join(r.dir, entry.Name())))
	}
}

func (p *pair) openWithoutFiles() {
	tested := p.replicas[0]
	p.stop()
	p.removeFiles(tested)
	if _, err := p.lastTIDAlone(tested); err == nil {
		p.Errorf("Open has created an empty storage, although storage.MustExist was true")
	}
}

func (p *pair) checkWithoutFiles() {
	tested := p.replicas[0]
	p.stop()
	s, err := p.openAlone(tested)
	p.must("Open of the closed backend", err)
	defer s.Close() // it may fail without its files
	checker, err := storage.Can[storage.Checker](s)
	p.must("storage.Checker", err)
	p.must("Check of an intact storage", checker.Check(p.ctx))
	p.removeFiles(tested)
	if checker.Check(p.ctx) == nil {
		p.Errorf("Check succeeds although the files of the storage were removed")
	}
}
