package pickleref

import (
	"bufio"
	"bytes"
	"io"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
)

const (
	// maxInflated is the size up to which a compressed record is expanded in memory, where it is scanned fastest.
	maxInflated = 4 << 20
	// maxStreamedText is what a stream keeps of a string. That is enough for oids and for the names of classes and databases.
	maxStreamedText = 128
)

// stream supplies the instructions of a compressed record that is too large to expand. The machine's record then
// holds only the beginnings of the strings, and the argument of the current instruction.
type stream struct {
	inflated *io.LimitedReader
	in       *bufio.Reader
	kept     int            // the bytes of the machine's record that values may refer to
	starts   map[string]int // of recent strings in that record, because what compresses well repeats itself
}

func newStream(record []byte) (*stream, error) {
	source := bytes.NewReader(record[len(compressed):])
	inflated, err := new(inflater).inflate(source, maxRecord+1)
	if err != nil {
		return nil, err
	}
	return &stream{inflated: inflated, in: bufio.NewReaderSize(inflated, 32<<10), starts: make(map[string]int)}, nil
}

// offset returns the position of the next instruction in the expanded record.
func (s *stream) offset() int { return int(maxRecord+1-s.inflated.N) - s.in.Buffered() }

// next reads an instruction, and returns it with the record that it refers to.
func (s *stream) next(record []byte) (pickle.Instruction, []byte, error) {
	in, record, err := pickle.Read(s.in, record[:s.kept], maxStreamedText)
	if err != nil || !keepsArgument(in.Op) {
		return in, record, err
	}
	text := in.Arg(record)
	if start, ok := s.starts[string(text)]; ok {
		in.Start, in.End = start, start+len(text)
		return in, record, nil
	}
	if len(s.starts) == maxKept {
		clear(s.starts)
	}
	s.starts[string(text)] = in.Start
	s.kept = in.End
	return in, record, nil
}

// keepsArgument reports whether op pushes a value that refers to its argument.
func keepsArgument(op byte) bool {
	switch op {
	case pickle.BinBytes, pickle.ShortBinBytes, pickle.BinBytes8, pickle.BinString, pickle.ShortBinString,
		pickle.BinUnicode, pickle.ShortBinUnicode, pickle.BinUnicode8, pickle.Global:
		return true
	}
	return false
}

// finish reads to the end, where zlib verifies its checksum, and returns the number of bytes that were left.
func (s *stream) finish() (rest int, err error) {
	n, err := io.Copy(io.Discard, s.in)
	if err != nil {
		return 0, damaged(err)
	}
	if s.inflated.N == 0 {
		return 0, tooLong()
	}
	return int(n), nil
}
