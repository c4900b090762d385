package remote

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// An optional interface of package storage that sessions do not forward would be lost when a leader
// uses its local backend.
func TestSessionForwardsEveryOptionalInterface(t *testing.T) {
	t.Parallel()
	of := func(types ...reflect.Type) map[string]reflect.Type {
		named := make(map[string]reflect.Type)
		for _, typ := range types {
			named[typ.Name()] = typ
		}
		return named
	}
	storages := of(
		reflect.TypeFor[raidstorage.Storage](), reflect.TypeFor[raidstorage.Undoer](), reflect.TypeFor[raidstorage.BlobLoader](),
		reflect.TypeFor[storage.BlobsBeside](), reflect.TypeFor[raidstorage.Historian](), reflect.TypeFor[raidstorage.RecordIterator](), reflect.TypeFor[storage.Referrer](),
		reflect.TypeFor[storage.LoadStarter](), reflect.TypeFor[raidstorage.Notifier](), reflect.TypeFor[storage.Truncater](),
		reflect.TypeFor[storage.Flusher](), reflect.TypeFor[raidstorage.Sizer](), reflect.TypeFor[raidstorage.RoomTeller](),
		reflect.TypeFor[storage.Checker](), reflect.TypeFor[storage.Remote](), reflect.TypeFor[storage.Python2Holder](),
		reflect.TypeFor[storage.Wrapper](), reflect.TypeFor[storage.Mender](), reflect.TypeFor[storage.Prover](), reflect.TypeFor[raidstorage.Packer](),
		reflect.TypeFor[storage.GarbageFinder](), reflect.TypeFor[storage.KeptFinder](), reflect.TypeFor[storage.StagedPacker](),
		reflect.TypeFor[raidstorage.PackEstimator](), reflect.TypeFor[storage.BlobTaker](), reflect.TypeFor[storage.Reserver](),
	)
	txns := of(
		reflect.TypeFor[raidstorage.Txn](), reflect.TypeFor[raidstorage.UndoTxn](), reflect.TypeFor[raidstorage.BlobTxn](),
		reflect.TypeFor[storage.FinishStarter](), reflect.TypeFor[storage.FinishSender](),
	)
	type whole struct {
		*txn
		undoTxn
		blobTxn
		finishStarter
		finishSender
	}
	others := []string{"LoadSender", "LoadAnswer", "StagedPack", "BlobMend", "TakenBlob", "BlobReader"} // not implemented by storages
	others = append(others, "Preparer", "PrepareTxn")                                                   // not used on backends
	for _, name := range interfacesOf(t, "../../../../storage") {
		if typ := storages[name]; typ != nil {
			if !reflect.TypeFor[*loadStarterSession]().Implements(typ) {
				t.Errorf("a view is no %s", name)
			}
		} else if typ := txns[name]; typ != nil {
			if !reflect.TypeFor[whole]().Implements(typ) {
				t.Errorf("a transaction of a view is no %s", name)
			}
		} else if !strings.Contains(" "+strings.Join(others, " ")+" ", " "+name+" ") {
			t.Errorf("raidstorage.%s is new: if storages or transactions may have it, views are to pass it on", name)
		}
	}
}

// interfacesOf lists the exported interfaces of the package in dir.
func interfacesOf(t *testing.T, dir string) (names []string) {
	t.Helper()
	files, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		if !strings.HasSuffix(f.Name(), ".go") || strings.HasSuffix(f.Name(), "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), dir+"/"+f.Name(), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(file, func(n ast.Node) bool {
			if spec, ok := n.(*ast.TypeSpec); ok && spec.Name.IsExported() {
				if _, ok := spec.Type.(*ast.InterfaceType); ok {
					names = append(names, spec.Name.Name)
				}
			}
			return true
		})
	}
	if len(names) < 25 {
		t.Errorf("%s has %d interfaces only", dir, len(names))
	}
	return names
}
