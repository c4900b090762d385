package filestorage_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/filestorage/internal/logtest"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
)

// Short names for the helpers that these tests share with those of the internal packages.

var (
	begin          = filefixture.Begin
	bushyPath      = filefixture.BushyPath
	check          = filefixture.Check
	commit         = filefixture.Commit
	current        = filefixture.Current
	dump           = filefixture.Dump
	dumpFile       = filefixture.DumpFile
	finish         = filefixture.Finish
	golden         = filefixture.Golden
	kindsOf        = filefixture.KindsOf
	lawn           = filefixture.Lawn
	mkdir          = filefixture.Mkdir
	mustDump       = filefixture.MustDump
	offsetsOf      = filefixture.OffsetsOf
	openBlobs      = filefixture.OpenBlobs
	openFor        = filefixture.Open
	place          = filefixture.Place
	put            = filefixture.Put
	putBlob        = filefixture.PutBlob
	read           = filefixture.Read
	readAll        = filefixture.ReadAll
	remove         = filefixture.Remove
	salvage        = filefixture.Salvage
	sampler        = filefixture.Sampler
	serialOf       = filefixture.SerialOf
	sized          = filefixture.Sized
	temp           = filefixture.Temp
	transactionsIn = filefixture.TransactionsIn
	undoTxn        = filefixture.Undo
	wantBlob       = filefixture.WantBlob
	wantNoBlob     = filefixture.WantNoBlob
	write          = filefixture.Write
)

const (
	blobRecord  = filefixture.BlobRecord
	inRecData   = filefixture.InRecData
	inRecPrev   = filefixture.InRecPrev
	inRecSize   = filefixture.InRecSize
	inRecTID    = filefixture.InRecTID
	inRecTxn    = filefixture.InRecTxn
	inTxnStatus = filefixture.InTxnStatus
)

var region = logtest.Region()

// logPeers offers storages as the other copies of a log.
type logPeers struct{ logtest.Peers }

func wantErr[E error](t testing.TB, err error) E {
	t.Helper()
	return filefixture.WantErr[E](t, err)
}
