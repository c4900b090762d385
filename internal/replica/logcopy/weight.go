package logcopy

import (
	"context"
	"io"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/storage"
)

// The overhead of the FileStorage format, in bytes.
const (
	transactionHeader = 23 + 8 // including the trailing length
	recordHeader      = 42
	backPointer       = 8 // stored instead of data
)

// MetaWeight returns the weight of a transaction without records. A weight is the number of bytes
// needed in a FileStorage, blobs included; it makes commits and copies comparable on any backend.
func MetaWeight(m storage.Meta) int64 {
	return transactionHeader + int64(len(m.User)+len(m.Description)+len(m.Extension))
}

// RecordWeight returns the weight of a record with size bytes of data, without its blob.
func RecordWeight(size int, dataTID storage.TID) int64 {
	if dataTID != 0 || size == 0 {
		size = backPointer
	}
	return recordHeader + int64(size)
}

// meter weighs the records of one transaction on their way to the target, and extends the deadline
// of the copy accordingly. Its counters are atomic because a target may read blobs in another
// goroutine.
type meter struct {
	records, bytes atomic.Int64
	progress       *deadline.Progress // may be nil

	// Small records in quick succession are added together. Only record and flush use these fields.
	newRecords, newBytes int64
	flushed              time.Time
}

// The limits of the records that a meter adds together.
const (
	meterBytes = 16 << 10
	meterDelay = time.Millisecond
)

func (m *meter) add(records, bytes int64) {
	m.progress.Report(deadline.Allowance(int(m.records.Add(records)), m.bytes.Add(bytes)))
}

// flush must be called after the last record.
func (m *meter) flush() {
	m.add(m.newRecords, m.newBytes)
	m.newRecords, m.newBytes = 0, 0
}

// record weighs rec, and gives it a blob that is weighed as it is read.
func (m *meter) record(rec *storage.Record) {
	m.newRecords++
	m.newBytes += RecordWeight(len(rec.Data), rec.DataTID)
	if m.newBytes >= meterBytes || m.flushed.IsZero() || time.Since(m.flushed) >= meterDelay {
		m.flush()
		m.flushed = time.Now()
	}
	if open := rec.OpenBlob; open != nil {
		rec.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
			blob, err := open(ctx)
			if err != nil {
				return nil, err
			}
			if existing, ok := blob.(*blobdir.Existing); ok { // the target may not read it
				m.add(0, existing.Size)
				return blob, nil
			}
			return &meteredBlob{blob, m}, nil
		}
	}
}

type meteredBlob struct {
	io.ReadCloser
	meter *meter
}

// Read implements io.Reader.
func (b *meteredBlob) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.meter.add(0, int64(n))
	return n, err
}
