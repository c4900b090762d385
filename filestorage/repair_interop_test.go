//go:build interop

package filestorage_test

import (
	"bytes"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
)

// Python reports the damaged record, and finds nothing after the repair.
func TestPythonAcceptsARepairedFile(t *testing.T) {
	t.Parallel()
	r := newDamagedDatabase(t, func(b []byte) { clear(b[len(b)/2:]) })
	before := filefixture.Judge(t, []string{r.path})[0]
	s := openFor(t, r.path, filestorage.Options{})
	if _, err := r.repairRecord(s); err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	after := filefixture.Judge(t, []string{r.path})[0]
	if before.FSTest+before.FSRefs == "" || after.FSTest != "" || after.FSRefs != "" || after.Read != "" || after.Records != before.Records {
		t.Errorf("before %+v, afterwards %+v", before, after)
	}
	if !bytes.Equal(read(t, r.path), r.sound) {
		t.Error("the file is not what it was")
	}
}
