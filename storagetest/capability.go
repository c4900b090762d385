package storagetest

import (
	"errors"
	"reflect"
	"strings"

	"github.com/zeoraid/raidstorage/storage"
)

// Capability is a set of the optional interfaces of package storage.
type Capability uint

// The optional interfaces, named as in package storage.
const (
	Undoer Capability = 1 << iota
	Historian
	Packer
	BlobLoader
	Notifier
	Truncater
	Sizer
	RecordIterator
	GarbageFinder
	StagedPacker
	PackEstimator
	KeptFinder

	// All is the set of all optional interfaces.
	All = Undoer | Historian | Packer | BlobLoader | Notifier | Truncater | Sizer | RecordIterator | GarbageFinder | StagedPacker | PackEstimator | KeptFinder
)

// Has reports whether the set contains every capability in other.
func (c Capability) Has(other Capability) bool { return c&other == other }

// String lists the interfaces in the set, or returns "none" for an empty set.
func (c Capability) String() string {
	var names []string
	for _, i := range interfaces() {
		if c.Has(i.capability) {
			names = append(names, i.typ.Name())
		}
	}
	if len(names) == 0 {
		return "none"
	}
	return strings.Join(names, "|")
}

// CapabilitiesOf returns the optional interfaces that s currently supports. Use
// it to test a wrapper that must offer the same interfaces as the storage it
// wraps.
func CapabilitiesOf(s storage.Storage) Capability {
	var c Capability
	for _, i := range interfaces() {
		if storage.Supports(s, i.typ) {
			c |= i.capability
		}
	}
	return c
}

type optional struct {
	capability Capability
	typ        reflect.Type
}

func interfaces() []optional {
	return []optional{
		{Undoer, reflect.TypeFor[storage.Undoer]()},
		{Historian, reflect.TypeFor[storage.Historian]()},
		{Packer, reflect.TypeFor[storage.Packer]()},
		{BlobLoader, reflect.TypeFor[storage.BlobLoader]()},
		{Notifier, reflect.TypeFor[storage.Notifier]()},
		{Truncater, reflect.TypeFor[storage.Truncater]()},
		{Sizer, reflect.TypeFor[storage.Sizer]()},
		{RecordIterator, reflect.TypeFor[storage.RecordIterator]()},
		{GarbageFinder, reflect.TypeFor[storage.GarbageFinder]()},
		{StagedPacker, reflect.TypeFor[storage.StagedPacker]()},
		{PackEstimator, reflect.TypeFor[storage.PackEstimator]()},
		{KeptFinder, reflect.TypeFor[storage.KeptFinder]()},
	}
}

func capabilityRules() []rule {
	return subject("capabilities", needs{},
		rule{name: "the storage has the declared capabilities and no others", run: func(e *env) {
			if got, want := CapabilitiesOf(e.s), e.f.Capabilities; got != want {
				e.Fatalf("the storage has %v, the fixture declares %v", got, want)
			}
		}},
		rule{name: "transactions support undo and blobs exactly if the storage does", run: func(e *env) {
			txn := e.begin(storage.Meta{})
			// The methods may exist regardless, because a mirror knows its capabilities only at the
			// time of the call.
			err := storage.Undo(e.ctx, txn, testTID(1))
			if got := !errors.Is(err, errors.ErrUnsupported); got != e.f.Capabilities.Has(Undoer) {
				e.Errorf("Undo returns %v, the storage is declared an Undoer: %v", err, !got)
			}
			err = storage.StoreBlob(e.ctx, txn, 1, 0, []byte(blobRecord), strings.NewReader("blob"))
			if got := !errors.Is(err, errors.ErrUnsupported); got != e.f.Capabilities.Has(BlobLoader) {
				e.Errorf("StoreBlob returns %v, the storage is declared a BlobLoader: %v", err, !got)
			}
		}},
		rule{name: "the storage has a name", run: func(e *env) {
			if e.s.Name() == "" {
				e.Fatalf("Name is empty")
			}
		}},
	)
}
