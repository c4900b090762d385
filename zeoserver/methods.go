package zeoserver

import (
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/readahead"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// method is an entry of the method table. The reader calls run, which replies to k now or later and
// must not retain args. An error that it returns becomes the reply.
type method struct {
	min, max int                                   // number of arguments
	offered  func(c *conn) bool                    // if not, the method is unknown to c
	needs    func(c *conn, args *arguments) access // what a limited certificate must allow
	run      func(c *conn, k call, args *arguments) error
}

// methodTable returns all methods by name, except those that translateLegacy answers.
func methodTable() map[string]method {
	var (
		fresh    = func(c *conn) bool { return c.store == nil }
		fresh5   = func(c *conn) bool { return c.store == nil && c.legacy == "" }
		always   = func(c *conn) bool { return c.store != nil }
		always5  = func(c *conn) bool { return c.store != nil && c.legacy == "" }
		main     = func(c *conn) bool { return c.store != nil && c.client() == c } // not a side channel
		gateway  = func(c *conn) bool { return c.store != nil && c.peer != nil }
		linked   = func(c *conn) bool { return gateway(c) && c.peer.link.Load() != nil }
		unlinked = func(c *conn) bool { return gateway(c) && c.peer.link.Load() == nil }
	)
	return map[string]method{
		// As on the Python server, a second register is an unknown method.
		zeowire.Register:       {2, 2, fresh, registers, (*conn).register},
		zeowire.GetInfo:        {0, 0, main, reads, (*conn).getInfo},
		zeowire.ServerStatus:   {0, 0, main, reads, (*conn).serverStatus},
		zeowire.SetClientLabel: {1, 1, main, reads, (*conn).setClientLabel},
		zeowire.Progress:       {0, 0, main, reads, (*conn).enableProgress},
		zeowire.RefusesWriters: {0, 0, main, reads, (*conn).refusesWriters},
		zeowire.Ping:           {0, 0, always, reads, (*conn).ping},

		zeowire.LoadBefore:          {2, 2, main, reads, (*conn).loadBefore},
		zeowire.LoadSerial:          {2, 2, main, reads, (*conn).loadSerial},
		zeowire.GetTID:              {1, 1, main, reads, (*conn).getTID},
		zeowire.SendBlob:            {2, 2, main, reads, (*conn).sendBlob},
		zeowire.LastTransaction:     {0, 0, main, reads, (*conn).lastTransaction},
		zeowire.GetInvalidations:    {1, 1, main, reads, (*conn).getInvalidations},
		zeowire.History:             {1, 2, main, reads, (*conn).history},
		zeowire.UndoLog:             {2, 2, main, reads, (*conn).undoInfo},
		zeowire.UndoInfo:            {2, 3, main, reads, (*conn).undoInfo},
		zeowire.ExactUndoLog:        {2, 2, main, reads, (*conn).undoInfo},
		zeowire.RecordIternext:      {0, 1, main, reads, (*conn).recordIternext},
		zeowire.IteratorStart:       {0, 2, main, reads, (*conn).iteratorStart},
		zeowire.IteratorNext:        {1, 1, main, reads, (*conn).iteratorNext},
		zeowire.IteratorRecordStart: {2, 2, main, reads, (*conn).iteratorRecordStart},
		zeowire.IteratorRecordNext:  {1, 1, main, reads, (*conn).iteratorRecordNext},
		zeowire.IteratorGC:          {1, 1, main, reads, (*conn).iteratorGC},
		zeowire.BlobFlags:           {1, 1, main, reads, (*conn).flagBlobs},
		zeowire.IntactRecords:       {1, 1, main, reads, (*conn).requireIntactRecords},
		zeowire.HeadersOnly:         {1, 1, main, reads, (*conn).readHeadersOnly},
		zeowire.SearchStart:         {4, 4, main, reads, (*conn).searchStart},

		zeowire.NewOIDs:            {0, 1, main, writes, (*conn).newOIDs},
		zeowire.NewOID:             {0, 0, main, writes, (*conn).newOID},
		zeowire.TPCBegin:           {4, 6, main, writes, (*conn).tpcBegin},
		zeowire.StoreA:             {4, 4, main, writes, (*conn).storeA},
		zeowire.CheckCurrentSerial: {3, 3, main, writes, (*conn).checkCurrentSerial},
		zeowire.DeleteObject:       {3, 3, main, writes, (*conn).deleteObject},
		zeowire.UndoA:              {2, 2, main, writes, (*conn).undoA},
		zeowire.RestoreA:           {5, 5, main, writes, (*conn).restoreA},
		zeowire.StoreBlobStart:     {0, 0, main, writes, (*conn).storeBlobStart},
		zeowire.StoreBlobChunk:     {1, 1, main, writes, (*conn).storeBlobChunk},
		zeowire.StoreBlobEnd:       {4, 4, main, writes, (*conn).storeBlobEnd},
		zeowire.StoreBlobShared:    {5, 5, main, writes, (*conn).storeBlobShared},
		zeowire.Vote:               {1, 1, main, writes, (*conn).vote},
		zeowire.TPCFinish:          {1, 1, main, writes, (*conn).tpcFinish},
		zeowire.TPCAbort:           {1, 1, main, writes, (*conn).tpcAbort},
		zeowire.Pack:               {1, 2, main, writes, (*conn).pack},
		zeowire.PackWithoutGC:      {1, 1, main, writes, (*conn).pack},

		readahead.AttachLoads: {1, 1, fresh5, attaches, (*conn).attachLoads},
		readahead.LoadAhead:   {5, 5, always5, reads, (*conn).loadAhead},
		readahead.SetHeld:     {1, 1, always5, reads, (*conn).setHeld},
		readahead.Alive:       {0, 0, always5, reads, (*conn).alive},

		gatewayproto.MethodSettings: {0, 0, gateway, reads, (*conn).sendSettings},
		gatewayproto.MethodFollow:   {1, 1, unlinked, follows, (*conn).follow},
		gatewayproto.MethodJoin:     {1, 1, unlinked, reads, (*conn).joinLink},
		gatewayproto.MethodRecent:   {1, 1, linked, reads, (*conn).sendRecent},
		gatewayproto.MethodSync:     {1, 1, linked, reads, (*conn).syncGateway},
		gatewayproto.MethodReport:   {2, 2, linked, reads, (*conn).receiveReport},
		gatewayproto.MethodOrigin:   {1, 1, linked, reads, (*conn).setOrigin},
		gatewayproto.MethodEnd:      {2, 2, linked, writes, (*conn).endKeptVote},
	}
}
