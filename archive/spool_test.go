package archive

import (
	"bytes"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

func TestSpooledSegmentIsNotReadableOnTheDisk(t *testing.T) {
	t.Parallel()
	secret := []byte("a secret")
	s := spool{dir: t.TempDir(), mem: secret, size: spoolMemory} // the gap saves writing that much
	defer s.close()
	if _, err := s.Write(secret); err != nil {
		t.Fatal(err)
	}
	for _, offset := range []int64{0, spoolMemory} {
		stored := make([]byte, len(secret))
		if err := osfile.ReadFull(s.file, stored, offset); err != nil || bytes.Equal(stored, secret) {
			t.Errorf("at offset %d, the file has %q, %v", offset, stored, err)
		}
		if read, err := s.slice(offset, int64(len(secret))); err != nil || !bytes.Equal(read, secret) {
			t.Errorf("at offset %d, the spool returns %q, %v", offset, read, err)
		}
	}
}
