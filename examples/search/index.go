package main

import (
	"context"
	"log"
	"maps"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/storage"
)

// index holds the pages of a site as of one transaction.
//
// The classes of a transaction's records do not show which pages have changed. A page's text is another
// record, its saved versions look like pages, and a move or deletion shows only in the folder. So the index
// walks the folders, remembers the records of each page, and reads it again when one of them changes.
type index struct {
	TID    storage.TID
	Pages  map[string]*page                // by path
	owners map[storage.OID]map[string]bool // the paths of the pages that were read from a record
}

// page is a content item, which may be a folder.
type page struct {
	OID         storage.OID
	Title, Text string
	Children    map[string]storage.OID
	Records     []storage.OID
}

func newIndex() *index {
	return &index{Pages: make(map[string]*page), owners: make(map[storage.OID]map[string]bool)}
}

func buildIndex(ctx context.Context, db storage.Storage, site string) (*index, error) {
	x, r := newIndex(), &recorder{Forwarder: storage.Forwarder{Inner: db}}
	return x, storage.View(ctx, r, func(tx *storage.Tx) error {
		oid, err := findSite(tx, site)
		if err == nil {
			x.TID = tx.TID()
			x.read(tx, r, "/"+site, oid)
		}
		return err
	})
}

// apply brings x to the state after txn.
func (x *index) apply(ctx context.Context, db storage.Storage, txn *storage.Transaction) error {
	changed := make(map[string]bool)
	for record, err := range txn.Records {
		if err != nil {
			return err
		}
		maps.Copy(changed, x.owners[record.OID])
	}
	x.TID = txn.TID
	if len(changed) == 0 {
		return nil
	}
	r := &recorder{Forwarder: storage.Forwarder{Inner: db}}
	return storage.ViewAt(ctx, r, txn.TID, func(tx *storage.Tx) error {
		for _, path := range slices.Sorted(maps.Keys(changed)) { // a folder first, because it may have lost the page
			if p := x.Pages[path]; p != nil {
				x.read(tx, r, path, p.OID)
			}
		}
		return nil
	})
}

// read indexes the page oid, and those of its children that are new.
func (x *index) read(tx *storage.Tx, r *recorder, path string, oid storage.OID) {
	for owner := range x.owners[oid] {
		if strings.HasPrefix(path, owner+"/") { // a damaged folder contains itself
			return
		}
	}
	r.loaded = nil
	p := &page{OID: oid}
	isContent, err := p.read(tx)
	if err != nil { // a failure of the storage also fails the view
		log.Printf("page %q is incomplete: %v", path, err)
	} else if !isContent {
		x.remove(path, nil)
		return
	}
	p.Records = r.loaded
	known := x.remove(path, p.Children)
	x.put(path, p)
	for name, child := range p.Children {
		if known[name] != child {
			x.read(tx, r, path+"/"+name, child)
		}
	}
}

func (x *index) put(path string, p *page) {
	x.Pages[path] = p
	for _, oid := range p.Records {
		if x.owners[oid] == nil {
			x.owners[oid] = make(map[string]bool)
		}
		x.owners[oid][path] = true
	}
}

// remove removes a page and its children, except for those in keep. It returns the children that it had.
func (x *index) remove(path string, keep map[string]storage.OID) map[string]storage.OID {
	p := x.Pages[path]
	if p == nil {
		return nil
	}
	delete(x.Pages, path)
	for _, oid := range p.Records {
		delete(x.owners[oid], path)
		if len(x.owners[oid]) == 0 {
			delete(x.owners, oid)
		}
	}
	for name, child := range p.Children {
		if keep[name] != child {
			x.remove(path+"/"+name, nil)
		}
	}
	return p.Children
}

// search returns the sorted paths of the pages that contain all words, in any case.
func (x *index) search(words []string) (paths []string) {
	for path, p := range x.Pages {
		text := strings.ToLower(p.Title + " " + p.Text)
		missing := func(word string) bool { return !strings.Contains(text, strings.ToLower(word)) }
		if !slices.ContainsFunc(words, missing) {
			paths = append(paths, path)
		}
	}
	slices.Sort(paths)
	return paths
}

// recorder lists the records that a view reads, including the buckets of trees.
type recorder struct {
	storage.Forwarder
	loaded []storage.OID
}

func (r *recorder) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	r.loaded = append(r.loaded, oid)
	return r.Inner.LoadBefore(ctx, oid, before)
}
