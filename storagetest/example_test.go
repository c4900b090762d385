package storagetest_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// This example commits while a backend is down, and waits for its resync.
func ExampleNewMirror() {
	t := exampleT{} // in a test, this is the *testing.T
	m := storagetest.NewMirror(t, "a", "b")
	defer m.Close() // in a test, the mirror is closed automatically

	m.Fail("b")
	storagetest.Commit(t, m, map[storage.OID]string{1: "written during the outage"})
	fmt.Println("in sync:", m.Status().Membership.InSync)

	m.Heal("b")
	if err := m.WaitFor(t.Context(), raidstorage.Optimal); err != nil {
		log.Fatal(err)
	}
	rev, err := storage.Load(t.Context(), m.Backend("b"), 1)
	fmt.Println(string(rev.Data), err)
	// Output:
	// in sync: [a]
	// written during the outage <nil>
}

// TestOutage shows how to test an application against the failure of a backend.
func TestOutage(t *testing.T) {
	m := storagetest.NewMirror(t, "a", "b")
	m.Fail("b")
	storagetest.Commit(t, m, map[storage.OID]string{1: "written during the outage"})
	m.Heal("b")
	if err := m.WaitFor(t.Context(), raidstorage.Optimal); err != nil {
		t.Fatal(err)
	}
	report, err := m.Verify(t.Context(), raidstorage.VerifyOptions{})
	if err != nil || report.Findings != 0 {
		t.Fatalf("Verify returned %+v, %v", report, err)
	}
}

// This example makes the second load fail.
func ExampleFaulty() {
	s := storagetest.Faulty(memstorage.New("example"))
	defer s.Close()
	s.Inject(storagetest.Fault{Call: storagetest.CallLoad, After: 1, Times: 1})
	for range 3 {
		_, err := storage.Load(context.Background(), s, 1)
		fmt.Println("injected:", errors.Is(err, storagetest.ErrInjected))
	}
	// Output:
	// injected: false
	// injected: true
	// injected: false
}

// exampleT stands in for the *testing.T that examples do not have.
type exampleT struct{ testing.TB }

func (exampleT) Helper()                           {}
func (exampleT) Cleanup(func())                    {}
func (exampleT) Context() context.Context          { return context.Background() }
func (exampleT) Output() io.Writer                 { return io.Discard }
func (exampleT) Fatal(args ...any)                 { log.Fatal(args...) }
func (exampleT) Fatalf(format string, args ...any) { log.Fatalf(format, args...) }
