//go:build linux

// Command slowfile mounts a file on another one, with the limits of a cloud volume: 125 MB/s, 3,000
// requests a second and a latency of 0.5 ms. It runs until the target is unmounted.
//
//	slowfile SOURCE TARGET MARK
//
// A sector that begins with MARK cannot be read, until it is overwritten. If RAIDSTORAGE_NO_BURST is set, the
// volume has no burst credit.
//
// Package disktest puts a loop device on the target. The FUSE server needs a process of its own,
// because a process cannot exit while one of its threads waits for that device.
package main

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"log"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	bytesPerSecond    = 125e6
	requestsPerSecond = 3000
	latency           = 500 * time.Microsecond
	maxRequest        = 256 << 10 // larger transfers count as several requests
	sectorSize        = 512
	// defaultBurst is the unused time that later requests may spend. It also makes up for late wake-ups.
	defaultBurst = 50 * time.Millisecond
)

// Opcodes, flags and sizes of linux/fuse.h, version 7.31.
const (
	opForget, opGetattr, opSetattr, opOpen, opRead, opWrite, opStatfs = 2, 3, 4, 14, 15, 16, 17
	opRelease, opFsync, opFlush, opInit, opInterrupt, opBatchForget   = 18, 20, 25, 26, 36, 42

	asyncRead, bigWrites, asyncDirectIO, maxPages = 1 << 0, 1 << 5, 1 << 15, 1 << 22
	openDirectIO                                  = 1

	inHeaderSize, writeInSize, outHeaderSize = 40, 40, 16
)

type initOut struct {
	Major, Minor, MaxReadahead, Flags uint32
	MaxBackground, Congestion         uint16
	MaxWrite, TimeGranularity         uint32
	MaxPages                          uint16
	_                                 [34]byte
}

type attrOut struct {
	ValidSeconds uint64
	_            [8]byte
	Inode, Size  uint64
	_            [44]byte
	Mode, Links  uint32
	_            [20]byte
}

type openOut struct {
	Handle   uint64
	Flags, _ uint32
}

type server struct {
	device  int
	source  *os.File
	size    int64
	mark    []byte
	burst   time.Duration
	idleAt  time.Time // when the queue will be empty
	replies sync.WaitGroup
}

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: slowfile SOURCE TARGET MARK")
	}
	if err := serve(os.Args[1], os.Args[2], os.Args[3]); err != nil {
		log.Fatal(err)
	}
}

func serve(source, target, mark string) (err error) {
	s := &server{mark: []byte(mark)}
	if os.Getenv("RAIDSTORAGE_NO_BURST") == "" {
		s.burst = defaultBurst
	}
	if s.source, err = os.OpenFile(source, os.O_RDWR, 0); err != nil {
		return err
	}
	info, err := s.source.Stat()
	if err != nil {
		return err
	}
	s.size = info.Size()
	if s.device, err = unix.Open("/dev/fuse", unix.O_RDWR, 0); err != nil {
		return fmt.Errorf("open /dev/fuse: %w", err)
	}
	options := fmt.Sprintf("fd=%d,rootmode=%o,user_id=0,group_id=0,allow_other", s.device, unix.S_IFREG)
	if err := unix.Mount("slowfile", target, "fuse", 0, options); err != nil {
		return fmt.Errorf("mount %s: %w", target, err)
	}
	defer s.replies.Wait()
	for request := make([]byte, maxRequest+4096); ; {
		switch n, err := unix.Read(s.device, request); {
		case err == nil:
			s.handle(request[:n])
		case errors.Is(err, unix.ENODEV): // unmounted
			return nil
		case !errors.Is(err, unix.EINTR):
			return fmt.Errorf("read /dev/fuse: %w", err)
		}
	}
}

func (s *server) handle(request []byte) {
	order := binary.NativeEndian
	op, id, body := order.Uint32(request[4:]), order.Uint64(request[8:]), request[inHeaderSize:]
	var out any = []byte(nil)
	switch op {
	case opForget, opBatchForget, opInterrupt:
		return
	case opRead, opWrite:
		s.transfer(id, op, int64(order.Uint64(body[8:])), order.Uint32(body[16:]), body[writeInSize:])
		return
	case opInit:
		out = initOut{
			Major: 7, Minor: 31, Flags: asyncRead | bigWrites | asyncDirectIO | maxPages,
			MaxBackground: 64, Congestion: 64, MaxWrite: maxRequest, TimeGranularity: 1, MaxPages: uint16(maxRequest / os.Getpagesize()),
		}
	case opGetattr, opSetattr:
		out = attrOut{ValidSeconds: 3600, Inode: 1, Size: uint64(s.size), Mode: unix.S_IFREG | 0o600, Links: 1}
	case opOpen:
		out = openOut{Flags: openDirectIO}
	case opStatfs:
		out = [80]byte{}
	case opRelease, opFsync, opFlush:
	default:
		s.reply(id, unix.ENOSYS, nil)
		return
	}
	encoded, _ := binary.Append(nil, order, out) // all these types have a fixed size
	s.reply(id, 0, encoded)
}

// transfer reads or writes at once, and replies when the simulated disk would have.
func (s *server) transfer(id uint64, op uint32, offset int64, size uint32, data []byte) {
	now := time.Now()
	if earliest := now.Add(-s.burst); s.idleAt.Before(earliest) {
		s.idleAt = earliest
	}
	s.idleAt = s.idleAt.Add(max(time.Duration(size)*time.Second/bytesPerSecond, time.Second/requestsPerSecond))
	due := now.Add(max(s.idleAt.Sub(now), latency))

	var out []byte
	var err error
	if op == opRead {
		out = make([]byte, size)
		_, err = s.source.ReadAt(out, offset)
		for sector := range slices.Chunk(out, sectorSize) {
			if bytes.HasPrefix(sector, s.mark) {
				s.reply(id, unix.EIO, nil)
				return
			}
		}
	} else {
		out = binary.NativeEndian.AppendUint32(binary.NativeEndian.AppendUint32(nil, size), 0)
		_, err = s.source.WriteAt(data[:size], offset)
	}
	if err != nil {
		log.Print(err)
		s.reply(id, unix.EIO, nil)
		return
	}
	s.replies.Go(func() {
		for left := time.Until(due); left > 0; left = time.Until(due) {
			pause := unix.NsecToTimespec(left.Nanoseconds())
			_ = unix.Nanosleep(&pause, nil) // Go's timers are too coarse; the loop handles interruptions
		}
		s.reply(id, 0, out)
	})
}

func (s *server) reply(id uint64, errno unix.Errno, body []byte) {
	order := binary.NativeEndian
	header := order.AppendUint64(order.AppendUint32(order.AppendUint32(nil, uint32(outHeaderSize+len(body))), uint32(-int32(errno))), id)
	_, _ = unix.Writev(s.device, [][]byte{header, body}) // fails if the request was aborted
}
