// Package blobshape decides which copy of a blob is right.
//
// Agreement, origin and file times are poor evidence: a site that moves gets the same cut file on every disk, with any
// modification time. The verdicts therefore rest on checksums, and on the [Shape] of the difference.
//
//   - [Heal] is for a read, which has sums (rule Q8).
//   - [Elect] is for a verification, which has votes (rule V14).
//   - [Replaces] is for a restore, which has only two copies (rules S16, B20 and B23).
//
// Where they decide nothing, nothing is overwritten, and a warning asks the operator.
package blobshape

import (
	"bytes"
	"fmt"
	"io"
	"strconv"
	"strings"
)

// Shape is how other contents relate to known ones. Its values pass between hosts.
type Shape string

// The shapes.
const (
	Equal     Shape = "equal"
	Flipped   Shape = "flipped"   // the same length: decay
	Cut       Shape = "cut"       // a strict prefix: an interrupted copy, or a full disk
	Padded    Shape = "padded"    // only zeros follow: decay
	Extended  Shape = "extended"  // data follows: a copy that was completed later, or foreign bytes
	Rewritten Shape = "rewritten" // anything else: a person, or a conversion

	CutAndPadded Shape = "cut and padded" // a strict prefix, and zeros up to another length: decay
)

// Difference describes other contents for an operator. The zero value is an unknown difference.
type Difference struct {
	Shape       Shape
	Known, Size int64 // the lengths of the known contents, and of the other ones
}

// String completes "the copy".
func (d Difference) String() string {
	switch d.Shape {
	case Equal:
		return "is equal"
	case Flipped:
		return fmt.Sprintf("has the same length of %d bytes, but other contents", d.Size)
	case Cut:
		return fmt.Sprintf("is cut short after %d of %d bytes", d.Size, d.Known)
	case Padded:
		return fmt.Sprintf("is padded with zeros from %d to %d bytes", d.Known, d.Size)
	case Extended:
		return fmt.Sprintf("has %d more bytes after the same %d", d.Size-d.Known, d.Known)
	case CutAndPadded:
		return fmt.Sprintf("is cut short and padded with zeros, and has %d bytes instead of %d", d.Size, d.Known)
	case Rewritten:
		return fmt.Sprintf("has other contents, with %d bytes instead of %d", d.Size, d.Known)
	}
	return "has other contents"
}

const bufferSize = 64 << 10

// Of reads both copies as far as necessary, and returns the shape of other.
func Of(known, other io.Reader) (Shape, error) {
	ours, theirs := make([]byte, bufferSize), make([]byte, bufferSize)
	onlyZeros := true // in other, from the first difference on
	for shape := Equal; ; {
		a, err := fill(known, ours)
		if err != nil {
			return "", err
		}
		b, err := fill(other, theirs)
		if err != nil {
			return "", err
		}
		if shape == Flipped {
			onlyZeros = onlyZeros && len(bytes.TrimRight(b, "\x00")) == 0
		} else if n := min(len(a), len(b)); !bytes.Equal(a[:n], b[:n]) {
			shape = Flipped
			onlyZeros = bytes.HasPrefix(a, bytes.TrimRight(b, "\x00"))
		}
		switch {
		case len(a) != len(b) && shape == Flipped && onlyZeros:
			return ofPadding(other, theirs)
		case len(a) != len(b) && shape == Flipped:
			return Rewritten, nil
		case len(a) > len(b):
			return Cut, nil
		case len(a) < len(b):
			return ofExcess(b[len(a):], other, theirs)
		case len(a) < bufferSize:
			return shape, nil
		}
	}
}

// ofExcess returns the shape of a copy in which b and then rest follow the known contents.
func ofExcess(b []byte, rest io.Reader, buf []byte) (_ Shape, err error) {
	for len(b) > 0 {
		if len(bytes.TrimLeft(b, "\x00")) > 0 {
			return Extended, nil
		}
		if b, err = fill(rest, buf); err != nil {
			return "", err
		}
	}
	return Padded, nil
}

// ofPadding returns the shape of a copy in which rest follows a prefix of the known contents and zeros.
func ofPadding(rest io.Reader, buf []byte) (Shape, error) {
	b, err := fill(rest, buf)
	if err != nil {
		return "", err
	}
	switch shape, err := ofExcess(b, rest, buf); {
	case err != nil:
		return "", err
	case shape == Padded:
		return CutAndPadded, nil
	}
	return Rewritten, nil
}

// fill returns less than buf only at the end of r. Unlike io.ReadFull, it does not take a broken stream for a short blob.
func fill(r io.Reader, buf []byte) ([]byte, error) {
	for filled := 0; filled < len(buf); {
		n, err := r.Read(buf[filled:])
		filled += n
		if err == io.EOF {
			return buf[:filled], nil
		} else if err != nil {
			return nil, err
		}
	}
	return buf, nil
}

// Opener opens a copy of a blob.
type Opener func() (io.ReadCloser, error)

// Compare is [Of] for copies that are not open yet.
func Compare(known, other Opener) (Shape, error) {
	a, err := known()
	if err != nil {
		return "", err
	}
	defer a.Close()
	b, err := other()
	if err != nil {
		return "", err
	}
	defer b.Close()
	return Of(a, b)
}

// sizeEnd follows the size in a stamp. Hosts of all versions send it.
const sizeEnd = " bytes, "

// Stamp returns a result for storage.Mender.BlobStamp from which [SizeIn] can read the size of the file.
func Stamp(size int64, version string) string { return strconv.FormatInt(size, 10) + sizeEnd + version }

// SizeIn returns the size in a result of [Stamp], or false for any other stamp.
func SizeIn(stamp string) (size int64, ok bool) {
	number, _, found := strings.Cut(stamp, sizeEnd)
	size, err := strconv.ParseInt(number, 10, 64)
	return size, found && err == nil
}
