package inventory

import (
	"fmt"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

// Hosts that compute different sums still compare correctly, but send their entire logs.
func TestSumIsStableAndCoversEveryChunk(t *testing.T) {
	h, err := NewHasher()
	if err != nil {
		t.Fatal(err)
	}
	data := make([]byte, 2*chunkSize)
	sum := func() string {
		h.Begin(&storage.Meta{TID: 1, Status: storage.StatusNormal, User: []byte("user")})
		h.AddRecord(2, data)
		h.AddRecord(3, nil)
		return fmt.Sprintf("%x", h.Sum())
	}
	const want = "7bdf4a336fca89588c3bbe818c2a5a46"
	if got := sum(); got != want {
		t.Fatalf("sum = %s, want %s", got, want)
	}
	for at := 0; at < len(data); at += 13 {
		if data[at] = 1; sum() == want {
			t.Errorf("the sum ignores byte %d", at)
		}
		data[at] = 0
	}
}
