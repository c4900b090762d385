package zeoserver_test

import (
	"context"
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// sentError is an error that the server can send, and what Python clients make of it.
type sentError struct {
	err      error
	raised   string // the class that ZEO 5 and 6 raise
	raisedV4 string // the class that earlier clients raise
	shows    string // a pattern for the description that testdata/errors.py prints
}

// sentErrors lists every error that the server can send. TestPythonClientsRaiseEveryError sends them to
// real clients, and TestEveryExceptionIsListed keeps the list complete.
func sentErrors() []sentError {
	const (
		wrapped, storageError = "ServerException", "StorageError"
		txnError              = "StorageTransactionError"
		conflictDetails       = "oid=7 serials=9,8 class="
	)
	conflict := zeowire.Conflict{OID: 7, Committed: 9, Read: 8}
	named := func(class string) zeowire.Conflict {
		c := conflict
		c.ClassName = class
		return c
	}
	refusal := func(class string) error { return zeowire.NewException(class, zeowire.Text("refused")) }
	blocked := zeowire.UndoFailure{OID: 7, Reason: "changed later"}
	return []sentError{
		{zeowire.ConflictError(named("shop.Cart")), "ConflictError", "ConflictError", conflictDetails + "shop.Cart"},
		{zeowire.ReadConflictError(conflict), "ReadConflictError", "ReadConflictError", conflictDetails + "None"},
		{zeowire.POSKeyError(7), "POSKeyError", "POSKeyError", "0x07"},
		{zeowire.NoBlobError(7, 9), "POSKeyError", "POSKeyError", "No blob file|x07"},
		{zeowire.NewException(zeowire.ClassPOSKey, zeowire.None()), "POSKeyError", "POSKeyError", ""},
		{zeowire.UndoError(blocked, false), wrapped, "UndoError", "changed later.*None"},
		{zeowire.MultipleUndoErrors([]zeowire.UndoFailure{blocked}), "MultipleUndoErrors", "UndoError", "x07.*changed later"},
		{zeowire.ReadOnlyError(), "ReadOnlyError", "ReadOnlyError", ""},
		{refusal(zeowire.ClassReadOnly), "ReadOnlyError", "ReadOnlyError", "refused"},
		{refusal(zeowire.ClassValueError), wrapped, "ValueError", "refused"},
		{zeowire.ValueError("too long"), wrapped, "ValueError", "too long"},
		{zeowire.KeyError(zeowire.Int(41)), "KeyError", storageError, "41"},
		{zeowire.StorageTransactionError(zeowire.None(), zeowire.Int(41)), txnError, txnError, "41"},
		{zeowire.NewException(zeowire.ClassStorageTxn, zeowire.Text("aborted")), txnError, txnError, "aborted"},
		{zeowire.NewException(zeowire.ClassStorage, zeowire.Text("disk full")), wrapped, storageError, "disk full"},
		{zeowire.NewException(zeowire.ClassUnsupported, zeowire.Text("no blobs")), wrapped, storageError, "no blobs"},
		{zeowire.NewException(zeowire.ClassTypeError, zeowire.Text("not an oid")), "TypeError", storageError, "not an oid"},
		{zeowire.NewException(zeowire.ClassAttributeError, zeowire.Text("no such")), wrapped, storageError, "no such"},
		{zeowire.NewException(zeowire.ClassAssertionError, zeowire.Text("wo lock")), wrapped, storageError, "wo lock"},
		{zeowire.NewException(zeowire.ClassException, zeowire.Text("out of order")), wrapped, storageError, "out of order"},

		// A storage returns these. Package zeoclient converts the exceptions of a Python backend to them.
		{&storage.NotFoundError{OID: 7}, "POSKeyError", "POSKeyError", "0x07"},
		{&storage.ConflictError{OID: 7, Committed: 9, Read: 8}, "ConflictError", "ConflictError", conflictDetails},
		{&storage.ReadConflictError{OID: 7, Committed: 9, Read: 8}, "ReadConflictError", "ReadConflictError", conflictDetails},
		{&storage.UndoError{TID: 9, OID: 7, Reason: "changed later"}, "MultipleUndoErrors", "UndoError", "x07.*changed later"},
		{&storage.UndoError{TID: 9, Reason: "packed"}, wrapped, "UndoError", "packed.*None"},
		{&storage.ReadOnlyError{Storage: "1"}, "ReadOnlyError", "ReadOnlyError", ""},
		{&storage.UnsupportedError{Capability: "Undoer"}, wrapped, storageError, "Undoer"},
		{&storage.UnavailableError{Err: &storage.NotFoundError{OID: 7}}, wrapped, storageError, ""},
		{context.DeadlineExceeded, wrapped, storageError, "did not respond"},
		{&zeoclient.ServerError{Class: "ZODB.FileStorage.FileStorage.FileStorageQuotaError"}, wrapped, storageError, "Quota"},

		// Paths and class names need not be ASCII, or even UTF-8.
		{errors.New("open /srv/müller: denied"), wrapped, storageError, "ller: denied"},
		{errors.New("open /srv/m\xfcller: denied"), wrapped, storageError, `m\\+xfcller: denied`},
		{zeowire.ValueError("no storage müller"), wrapped, "ValueError", `no storage m(ü|\\+xc3\\+xbc)ller`},
		{zeowire.NewException(zeowire.ClassStorageTxn, zeowire.Text("müller left")), txnError, txnError, "ller left"},
		{zeowire.ConflictError(named("shop.Bücher")), "ConflictError", "ConflictError", conflictDetails + "shop.B"},
		{zeowire.ConflictError(named("shop.B\xfccher")), "ConflictError", "ConflictError", conflictDetails + "shop.B"},
		{&storage.UndoError{TID: 9, OID: 7, Reason: "Bücher changed"}, "MultipleUndoErrors", "UndoError", "cher changed"},
	}
}

// failingStorage returns row n of sentErrors for a load of serial n+1, and for the vote of a
// transaction whose description is n.
type failingStorage struct {
	*memstorage.Storage
	rows []sentError
}

func newFailingStorage() failingStorage { return failingStorage{memstorage.New("mem"), sentErrors()} }

func (s failingStorage) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	if n := before - 2; n < storage.TID(len(s.rows)) {
		return storage.Revision{}, s.rows[n].err
	}
	return s.Storage.LoadBefore(ctx, oid, before)
}

func (s failingStorage) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	tx, err := s.Storage.Begin(ctx, meta)
	if n, notNumber := strconv.Atoi(string(meta.Description)); err == nil && notNumber == nil {
		return failingTxn{tx, s.rows[n].err}, nil
	}
	return tx, err
}

type failingTxn struct {
	storage.Txn
	err error
}

func (t failingTxn) Vote(context.Context) (storage.Vote, error) { return storage.Vote{}, t.err }

func TestGoClientDecodesEveryError(t *testing.T) {
	t.Parallel()
	for _, msgpack := range []bool{false, true} {
		cfg := serving(newFailingStorage())
		cfg.Msgpack = msgpack
		c, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{serve(t, cfg).addr}})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		for n, row := range sentErrors() {
			tx, err := c.Begin(t.Context(), storage.Meta{Description: []byte(strconv.Itoa(n))})
			if err != nil {
				t.Fatal(err)
			}
			_, err = tx.Vote(t.Context())
			_ = tx.Abort(t.Context())
			var decoded bool
			switch row.raisedV4 {
			case "ConflictError":
				decoded = isError(err, storage.ConflictError{OID: 7, Committed: 9, Read: 8})
			case "ReadConflictError":
				decoded = isError(err, storage.ReadConflictError{OID: 7, Committed: 9, Read: 8})
			case "UndoError":
				_, decoded = errors.AsType[*storage.UndoError](err)
			case "ReadOnlyError":
				_, decoded = errors.AsType[*storage.ReadOnlyError](err)
			default:
				e, ok := errors.AsType[*zeoclient.ServerError](err)
				decoded = ok && regexp.MustCompile(row.shows).MatchString(e.State) || isError(err, storage.NotFoundError{OID: 7})
			}
			if !decoded {
				t.Errorf("msgpack %v: %q arrives as %T %q", msgpack, row.err, err, err)
			}
		}
	}
}

// isError reports whether err is a pointer to a value that equals want.
func isError[E comparable](err error, want E) bool {
	got, ok := any(err).(*E)
	return ok && *got == want
}

// An exception that a Python client cannot rebuild makes it drop its connection, and only a real client
// shows whether it can.
func TestEveryExceptionIsListed(t *testing.T) {
	t.Parallel()
	constructors := make(map[string]bool)
	inspect(t, sources(t, "../internal/zeo/zeowire"), func(n ast.Node) {
		f, ok := n.(*ast.FuncDecl)
		hasResults := ok && f.Recv == nil && f.Type.Results != nil
		if hasResults && types.ExprString(f.Type.Results.List[0].Type) == "*Exception" {
			constructors["zeowire."+f.Name.Name] = true
		}
	})
	listed := exceptionForms(t, constructors, []string{"exceptions_test.go"})
	sent := exceptionForms(t, constructors, append(sources(t, "."), sources(t, "../internal/server/hosts/gateway")...))
	if !sent["zeowire.ReadConflictError"] {
		t.Fatalf("the search has missed a known exception, and found only %v", sent)
	}
	for form := range sent {
		if !listed[form] {
			t.Errorf("the server uses %s, which has no row in sentErrors", form)
		}
	}
}

// exceptionForms returns the classes that the files name and the constructors that they call. For the
// general constructor, it adds the class and the types of the arguments.
func exceptionForms(t *testing.T, constructors map[string]bool, files []string) map[string]bool {
	forms := make(map[string]bool)
	inspect(t, files, func(n ast.Node) {
		switch n := n.(type) {
		case *ast.SelectorExpr:
			if name := types.ExprString(n); constructors[name] || strings.HasPrefix(name, "zeowire.Class") {
				forms[name] = true
			}
		case *ast.CompositeLit:
			if n.Type != nil && types.ExprString(n.Type) == "zeowire.Exception" {
				forms[types.ExprString(n)] = true
			}
		case *ast.CallExpr:
			if types.ExprString(n.Fun) != "zeowire.NewException" {
				return
			}
			var args []string
			for _, arg := range n.Args {
				if call, ok := arg.(*ast.CallExpr); ok {
					arg = call.Fun
				}
				args = append(args, types.ExprString(arg))
			}
			forms["NewException("+strings.Join(args, ", ")+")"] = true
		}
	})
	return forms
}

// sources returns the Go files in dir, without tests.
func sources(t *testing.T, dir string) (files []string) {
	all, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil || len(all) == 0 {
		t.Fatalf("no sources in %s: %v", dir, err)
	}
	for _, name := range all {
		if !strings.HasSuffix(name, "_test.go") {
			files = append(files, name)
		}
	}
	return files
}

func inspect(t *testing.T, files []string, visit func(ast.Node)) {
	for _, name := range files {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for n := range ast.Preorder(file) {
			visit(n)
		}
	}
}
