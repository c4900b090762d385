// Package statefile is the format of the files in a state directory: a JSON record with its checksum.
package statefile

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/storage"
)

type envelope struct {
	SHA256 string          `json:"sha256"` // of Record, compacted
	Record json.RawMessage `json:"record"`
}

func checksum(record []byte) string {
	sum := sha256.Sum256(record)
	return hex.EncodeToString(sum[:])
}

// Encode returns the text of a file that holds value, without the final line end.
func Encode(value any) ([]byte, error) {
	record, err := json.Marshal(value)
	if err != nil {
		return nil, err
	}
	return json.MarshalIndent(envelope{SHA256: checksum(record), Record: record}, "", "  ")
}

// Read decodes the file at path into into, which stays unchanged if the file is missing. It returns a
// [*storage.CorruptError] for a damaged file.
func Read(path string, into any) error {
	_, err := ReadText(path, into)
	return err
}

// ReadText is like [Read], and also returns the text of an intact file.
func ReadText(path string, into any) ([]byte, error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", filepath.Base(path), err)
	}
	if err := Decode(data, into); err != nil {
		return nil, &storage.CorruptError{Storage: path, Offset: -1, Reason: err.Error()}
	}
	return data, nil
}

// Decode is the inverse of [Encode].
func Decode(data []byte, into any) error {
	var e envelope
	var record bytes.Buffer
	if err := json.Unmarshal(data, &e); err != nil {
		return err
	}
	if err := json.Compact(&record, e.Record); err != nil {
		return err
	}
	if checksum(record.Bytes()) != e.SHA256 {
		return errors.New("checksum mismatch")
	}
	return json.Unmarshal(record.Bytes(), into)
}
