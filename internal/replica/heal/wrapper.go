package heal

import (
	"bytes"
	"context"
	"io"
	"strings"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/storage"
)

// A wrapper that embeds storage.Forwarder inherits StageBlob. If it encrypts blobs, a repair would store the plain blob
// below it, and readers would get garbage. A repair therefore first sends a sample through the wrapper (rule V22). The
// sample has a tid that no transaction can have, and a file answers for it without touching the disk.

// SampleTID identifies the sample in OpenBlob and StageBlob.
const SampleTID = storage.MaxTID - 0x5a3b1e

const sample = "the blob with which a repair tests a wrapper"

// OpenSample is a file's OpenBlob for [SampleTID].
func OpenSample() io.ReadCloser { return io.NopCloser(strings.NewReader(sample)) }

// StageSample is a file's StageBlob for [SampleTID], which is called only through a wrapper that changes blobs.
func StageSample(name string, blob io.Reader) (storage.BlobMend, error) {
	arrived, err := io.ReadAll(blob)
	if err != nil {
		return nil, err
	}
	if string(arrived) == sample {
		const capability = "StageBlob through a wrapper that changes blobs in OpenBlob but not there"
		return nil, &storage.UnsupportedError{Storage: name, Capability: capability}
	}
	return stagedSample{}, nil
}

type stagedSample struct{}

func (stagedSample) Place(context.Context, string) (string, error) { return "", nil }
func (stagedSample) Discard()                                      {}

// CheckWrapper returns a [*storage.UnsupportedError] if s wraps a file and changes the blobs that it reads, but would
// stage a blob unchanged.
func CheckWrapper(ctx context.Context, s storage.Storage) error {
	if _, wraps := s.(interface{ Unwrap() storage.Storage }); !wraps {
		return nil
	}
	wrapper := storage.Forwarder{Inner: s}
	var read bytes.Buffer
	blob, err := wrapper.OpenBlob(ctx, 0, SampleTID)
	if err == nil {
		_, err = io.Copy(&read, io.LimitReader(blob, int64(len(sample))+1))
		_ = blob.Close() // it was only read
	}
	if hasNoFile := errtype.Is[*storage.NotFoundError](err); hasNoFile || err == nil && read.String() == sample {
		return nil
	}
	sum, err := storage.SumBlob(ctx, OpenSample())
	if err != nil {
		return err
	}
	staged, err := wrapper.StageBlob(ctx, 0, SampleTID, sum, OpenSample())
	if err == nil {
		staged.Discard()
	}
	return err
}
