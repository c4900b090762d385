package storage_test

import (
	"context"
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"iter"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// forwarded has one field for each optional interface that a Forwarder forwards. The fields are
// nil, so a call that reaches one panics.
// The interfaces that share methods with these are in a nested struct, to avoid ambiguity.
type forwarded struct {
	storage.Storage
	storage.Undoer
	storage.Historian
	storage.BlobLoader
	storage.BlobsBeside
	storage.RecordIterator
	storage.Referrer
	storage.Notifier
	storage.Truncater
	storage.Flusher
	storage.Sizer
	storage.RoomTeller
	storage.Python2Holder
	storage.Mender
	storage.Prover
	storage.Remote
	storage.KeptFinder
	inherited
}

type inherited struct {
	storage.Checker
	storage.Packer
	storage.GarbageFinder
	storage.StagedPacker
	storage.PackEstimator
}

func forwardedInterfaces() (all []reflect.Type) {
	for _, s := range []reflect.Type{reflect.TypeFor[forwarded](), reflect.TypeFor[inherited]()} {
		for f := range s.Fields() {
			if f.IsExported() && f.Name != "Storage" {
				all = append(all, f.Type)
			}
		}
	}
	return all
}

// declaredInterfaces returns the names of the interfaces that the package exports.
func declaredInterfaces(t *testing.T) (names []string) {
	t.Helper()
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") }) {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for n := range ast.Preorder(file) {
			if spec, ok := n.(*ast.TypeSpec); ok && spec.Name.IsExported() {
				if _, ok := spec.Type.(*ast.InterfaceType); ok {
					names = append(names, spec.Name.Name)
				}
			}
		}
	}
	return names
}

// TestEveryOptionalInterfaceIsHandled fails for a new interface until the forwarders either forward
// or withhold it, and the package comment lists it.
func TestEveryOptionalInterfaceIsHandled(t *testing.T) {
	t.Parallel()
	handled := make(map[string]bool)
	want := func(forwarder reflect.Type, implemented bool, interfaces ...reflect.Type) {
		for _, i := range interfaces {
			handled[i.Name()] = true
			if forwarder.Implements(i) != implemented {
				t.Errorf("%v implements %v: %v, want %v", forwarder, i, !implemented, implemented)
			}
		}
	}
	s, txn := reflect.TypeFor[storage.Forwarder](), reflect.TypeFor[storage.TxnForwarder]()
	want(s, true, forwardedInterfaces()...)
	want(s, true, reflect.TypeFor[storage.Storage](), reflect.TypeFor[storage.Wrapper]())
	want(txn, true, reflect.TypeFor[storage.Txn](), reflect.TypeFor[storage.UndoTxn](), reflect.TypeFor[storage.BlobTxn]())
	// These would bypass a wrapper's overrides.
	want(s, false, reflect.TypeFor[storage.LoadStarter](), reflect.TypeFor[storage.BlobTaker](),
		reflect.TypeFor[storage.Preparer](), reflect.TypeFor[storage.Reserver]())
	want(txn, false, reflect.TypeFor[storage.FinishStarter](), reflect.TypeFor[storage.FinishSender](), reflect.TypeFor[storage.PrepareTxn]())

	doc, err := os.ReadFile("doc.go")
	if err != nil {
		t.Fatal(err)
	}
	argumentsAndResults := []string{"LoadSender", "LoadAnswer", "TakenBlob", "StagedPack", "BlobMend", "BlobReader"}
	for _, name := range declaredInterfaces(t) {
		if slices.Contains(argumentsAndResults, name) {
			continue
		}
		if !handled[name] {
			t.Errorf("decide whether the forwarders forward %s, and list it in this test", name)
		}
		if !strings.Contains(string(doc), "["+name+"]") {
			t.Errorf("the package comment does not list %s", name)
		}
	}
}

// call calls a method with zero arguments, and reports whether it panicked.
func call(s storage.Storage, method string) (results []reflect.Value, panicked bool) {
	defer func() { panicked = recover() != nil }()
	m := reflect.ValueOf(s).MethodByName(method)
	var args []reflect.Value
	for in := range m.Type().Ins() {
		args = append(args, reflect.Zero(in))
	}
	return m.Call(args), false
}

func TestForwarderFollowsTheInnerStorage(t *testing.T) {
	t.Parallel()
	full := storage.Forwarder{Inner: forwarded{Storage: memstorage.New("full")}}
	bare := storage.Forwarder{Inner: struct{ storage.Storage }{memstorage.New("bare")}}
	for _, i := range forwardedInterfaces() {
		if !storage.Supports(full, i) || storage.Supports(bare, i) {
			t.Errorf("support for %v does not follow the inner storage", i)
		}
		for m := range i.Methods() {
			if _, reached := call(full, m.Name); !reached {
				t.Errorf("%s does not reach the inner storage", m.Name)
			}
			results, panicked := call(bare, m.Name)
			if panicked {
				t.Fatalf("%s panics if the inner storage lacks %v", m.Name, i)
			}
			last := results[len(results)-1]
			err, _ := last.Interface().(error)
			records, iterates := last.Interface().(iter.Seq2[storage.Record, error])
			if iterates {
				for _, err = range records {
				}
			}
			if (iterates || last.Type() == reflect.TypeFor[error]()) && !errors.Is(err, errors.ErrUnsupported) {
				t.Errorf("%s returns %v if the inner storage lacks %v", m.Name, err, i)
			}
		}
	}
}

// wrapper forwards everything, including the methods of its transactions.
type wrapper struct{ storage.Forwarder }

func (w wrapper) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	txn, err := w.Inner.Begin(ctx, meta)
	if err != nil {
		return nil, err
	}
	return storage.TxnForwarder{Inner: txn}, nil
}

func TestForwarderConforms(t *testing.T) {
	t.Parallel()
	wrap := func(s storage.Storage) storage.Storage { return wrapper{storage.Forwarder{Inner: s}} }
	storagetest.Run(t, storagetest.Fixture{
		Open: func(testing.TB) storage.Storage { return wrap(memstorage.New("mem")) },
		Second: func(_ testing.TB, s storage.Storage) storage.Storage {
			return wrap(s.(wrapper).Inner.(*memstorage.Storage).Another("second"))
		},
		Capabilities: storagetest.All,
	})
}
