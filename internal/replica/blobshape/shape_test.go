package blobshape

import (
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"
)

func TestShapeDoesNotDependOnWhereABufferEnds(t *testing.T) {
	t.Parallel()
	for _, size := range []int{2, bufferSize - 1, bufferSize, bufferSize + 1, 2 * bufferSize} {
		known, zeros := strings.Repeat("k", size), strings.Repeat("\x00", 2*bufferSize)
		for other, want := range map[string]Shape{
			known: Equal, "x" + known[1:]: Flipped, known[1:] + "x": Flipped, known[1:]: Cut, "": Cut,
			known + "\x00": Padded, known + zeros: Padded, known + "x": Extended, known + zeros + "x": Extended,
			"x" + known[2:]: Rewritten, "x" + known: Rewritten, "x" + known[1:] + zeros: Rewritten,
			known[1:] + zeros: CutAndPadded, "k" + zeros + zeros: CutAndPadded, known[1:] + zeros + "x": Rewritten,
			known[1:] + "\x00": Flipped,
		} {
			if got, err := Of(strings.NewReader(known), iotest.HalfReader(strings.NewReader(other))); got != want || err != nil {
				t.Errorf("%d bytes against %d: got %s, %v, want %s", len(other), size, got, err, want)
			}
		}
	}
}

func TestBrokenStreamIsNoCutCopy(t *testing.T) {
	t.Parallel()
	broken := io.MultiReader(strings.NewReader("kn"), iotest.ErrReader(io.ErrUnexpectedEOF))
	if shape, err := Of(strings.NewReader("known"), broken); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("got %s, %v", shape, err)
	}
}

func TestSizeIsReadFromTheStampsOfAllVersions(t *testing.T) {
	t.Parallel()
	const released = "4096 bytes, changed 1700000000000000000"
	if size, ok := SizeIn(released); size != 4096 || !ok || Stamp(size, "changed 1700000000000000000") != released {
		t.Errorf("got %d, %v", size, ok)
	}
	for _, foreign := range []string{"", "4096", "etag bytes, 7"} {
		if _, ok := SizeIn(foreign); ok {
			t.Errorf("%q has a size", foreign)
		}
	}
}
