package keystore

import (
	"encoding/asn1"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
)

// A store may be half-written, a device, or crafted to exhaust memory or CPU. These limits are
// checked before it reaches the third-party parsers, which trust their input.
const (
	// fileBytesMax is the maximum size of a store. A system trust store has about 300 KB.
	fileBytesMax = 16 << 20
	// iterationsMax limits key derivation to about one second. Typical stores use 2,048 to 600,000
	// iterations.
	iterationsMax = 5_000_000
	derDepthMax   = 32
)

// Errors from the checks that precede parsing.
var (
	ErrNoFile     = errors.New("not a regular file")
	ErrLarge      = fmt.Errorf("the file has more than %d bytes", fileBytesMax)
	ErrIterations = fmt.Errorf("key derivation needs more than %d iterations; recreate the store with fewer", iterationsMax)
	errLength     = errors.New("a length field exceeds the size of the store")
)

// ReadFile reads a file that a config refers to. It rejects anything but a regular file of at most
// 16 MiB.
func ReadFile(path string) ([]byte, error) {
	info, err := os.Stat(path) // stat first, because opening a named pipe blocks
	switch {
	case err != nil:
		return nil, err
	case !info.Mode().IsRegular():
		return nil, fmt.Errorf("%s: %w", path, ErrNoFile)
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	b, err := io.ReadAll(io.LimitReader(f, fileBytesMax+1))
	if err == nil && len(b) > fileBytesMax {
		err = fmt.Errorf("%s: %w", path, ErrLarge)
	}
	return b, err
}

const (
	jksPrivateKey = 1
	jksTrusted    = 2
	jksDigest     = 20
)

// checkJKS validates the length fields of a JKS file, which the parser would allocate unchecked.
// The format is:
//
//	magic, version, entry count
//	per entry: tag, alias, time, and
//	  tag 1 (private key):  length, key, certificate count, certificates
//	  tag 2 (trusted cert): one certificate, preceded by its type since version 2
//	SHA-1 digest
func checkJKS(b []byte) error {
	w := jksWalk{rest: b}
	w.skip(4)
	w.version = w.number()
	for range w.number() {
		tag := w.number()
		w.text()
		w.skip(8)
		switch tag {
		case jksPrivateKey:
			w.skip(w.number())
			for range w.number() {
				if w.certificate(); w.short {
					return errLength
				}
			}
		case jksTrusted:
			w.certificate()
		default:
			return errLength // an unknown tag usually follows a wrong length
		}
		if w.short {
			return errLength
		}
	}
	if w.skip(jksDigest); w.short {
		return errLength
	}
	return nil
}

// jksWalk is a cursor in a JKS file. Once short is set, all reads return zeros.
type jksWalk struct {
	rest    []byte
	version uint32
	short   bool
}

func (w *jksWalk) skip(n uint32) []byte {
	if w.short || uint64(n) > uint64(len(w.rest)) {
		w.short = true
		return make([]byte, min(n, 4))
	}
	b := w.rest[:n]
	w.rest = w.rest[n:]
	return b
}

func (w *jksWalk) number() uint32 { return binary.BigEndian.Uint32(w.skip(4)) }

func (w *jksWalk) text() { w.skip(uint32(binary.BigEndian.Uint16(w.skip(2)))) }

func (w *jksWalk) certificate() {
	if w.version != 1 {
		w.text()
	}
	w.skip(w.number())
}

// checkIterations rejects excessive iteration counts in a PKCS12 file. It recognizes a count as an
// INTEGER that follows an OCTET STRING, the salt. Counts inside encrypted parts are invisible, but
// tools use the same count throughout.
func checkIterations(der []byte, depth int) error {
	var before asn1.RawValue
	for len(der) > 0 && depth < derDepthMax {
		var v asn1.RawValue
		rest, err := asn1.Unmarshal(der, &v)
		if err != nil {
			return nil //nolint:nilerr // an OCTET STRING need not contain DER, and the parser reports real errors
		}
		switch {
		case v.Class == asn1.ClassUniversal && v.Tag == asn1.TagInteger && before.Class == asn1.ClassUniversal && before.Tag == asn1.TagOctetString:
			var n int64
			if _, err := asn1.Unmarshal(v.FullBytes, &n); err != nil || n > iterationsMax {
				return ErrIterations
			}
		case v.IsCompound, v.Class == asn1.ClassUniversal && v.Tag == asn1.TagOctetString:
			if err := checkIterations(v.Bytes, depth+1); err != nil {
				return err
			}
		}
		before, der = v, rest
	}
	return nil
}
