// Package statefile is the format of the files in a state directory: a JSON record with its checksum.
package statefile

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/storage"
)

// MaxSize bounds a file, so that a wrong one cannot exhaust the memory. Real ones are a thousand times smaller.
const MaxSize = 64 << 20

func tooLarge() error {
	return fmt.Errorf("the file is larger than %d MiB, the limit for a state file", MaxSize>>20)
}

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
	text, err := json.MarshalIndent(envelope{SHA256: checksum(record), Record: record}, "", "  ")
	if len(text) >= MaxSize { // it could not be read again
		return nil, tooLarge()
	}
	return text, err
}

// Read decodes the file at path into into, which stays unchanged if the file is missing. It returns a
// [*storage.CorruptError] for a damaged file.
func Read(path string, into any) error {
	_, err := ReadText(path, into)
	return err
}

// ReadText is like [Read], and also returns the text of an intact file.
func ReadText(path string, into any) ([]byte, error) {
	data, err := ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", filepath.Base(path), err)
	}
	if err := DecodeFile(path, data, into); err != nil {
		return nil, err
	}
	return data, nil
}

// ReadFile is [os.ReadFile] for a state file of any format. It returns a [*storage.CorruptError] for one above [MaxSize].
func ReadFile(path string) ([]byte, error) {
	if info, err := os.Stat(path); err == nil && info.Size() > MaxSize {
		return nil, corrupt(path, tooLarge())
	}
	data, err := readers.ReadFile(path, MaxSize+1) // a device has no size
	if len(data) > MaxSize {
		return nil, corrupt(path, tooLarge())
	}
	return data, err
}

func corrupt(path string, cause error) error {
	return &storage.CorruptError{Storage: path, Offset: -1, Reason: cause.Error()}
}

// Validate returns an error unless the size bytes of r are an intact file.
func Validate(r io.Reader, size int64) error {
	if size > MaxSize {
		return tooLarge()
	}
	text, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	return Decode(text, new(json.RawMessage))
}

// DecodeFile is like [Decode], but returns a [*storage.CorruptError] that names path.
func DecodeFile(path string, data []byte, into any) error {
	if err := Decode(data, into); err != nil {
		return corrupt(path, err)
	}
	return nil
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
