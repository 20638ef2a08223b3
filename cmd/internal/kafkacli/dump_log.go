package kafkacli

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"kagami/messages"
	"kagami/messages/batch"
)

// These are the values of --format.
const (
	formatText      = "text"
	formatJSONLines = "json-lines"
)

// dumpTool holds the options for one invocation of kafka-dump-log.
type dumpTool struct {
	Streams
	*flags
	files, bootstrap, commandConfig, format                              *string
	deep, printData, mirrorState, metadata, skipMeta, sanity, verifyOnly *bool
	maxBytes                                                             *int
}

// DumpLog runs kafka-dump-log and returns its exit code. It prints log segments and indexes like
// Kafka's tool, and can also read __mirror_state from a running cluster.
func DumpLog(ctx context.Context, args []string, s Streams) int {
	f := newFlags("kafka-dump-log", "This tool helps to parse a log file and dump its contents to the console, "+
		"useful for debugging a seemingly corrupt log segment.")
	t := &dumpTool{Streams: s, flags: f}
	t.files = f.stringOption("files", "String: file1, file2, ...",
		"The data and index log files to be dumped, separated by commas or given as several arguments. "+
			"A directory selects the .log files in it. With --mirror-state-decoder, a data directory selects its "+
			messages.MirrorStateTopic+" partitions.")
	f.variadic = "files" // a shell glob expands to several arguments
	t.bootstrap = f.stringOption("bootstrap-server", "server to connect to",
		"Instead of --files: dump "+messages.MirrorStateTopic+" of a running cluster.")
	t.commandConfig = f.stringOption("command-config", "property file",
		"Properties file with the client's configs. Only valid with --bootstrap-server.")
	t.format = f.stringOption("format", "String", "text, or json-lines: one JSON object per record of "+
		messages.MirrorStateTopic+", as MirrorStateMessageFormatter prints it. (default: text)")
	t.deep = f.Bool("deep-iteration", false,
		"If set, uses deep instead of shallow iteration. Automatically set if print-data-log is enabled.")
	t.printData = f.Bool("print-data-log", false,
		"If set, printing the messages content when dumping data logs. "+
			"Automatically set if any decoder option is specified.")
	t.mirrorState = f.Bool("mirror-state-decoder", false,
		"If set, log data will be parsed as mirror states from the "+messages.MirrorStateTopic+" topic.")
	t.metadata = f.Bool("cluster-metadata-decoder", false,
		"If set, log data will be parsed as cluster metadata records.")
	t.skipMeta = f.Bool("skip-record-metadata", false, "Whether to skip printing metadata for each record.")
	t.sanity = f.Bool("index-sanity-check", false, "If set, just checks the index sanity without printing its content.")
	t.verifyOnly = f.Bool("verify-index-only", false, "If set, just verify the index log without printing its content.")
	f.args["max-bytes"] = "Integer: size"
	t.maxBytes = f.Int("max-bytes", 1<<31-1,
		"Limit the amount of total batches read in bytes avoiding reading the whole .log file(s).")
	t.defaultTimeout = func() time.Duration { return 0 } // the duration depends on the size of the logs
	return t.execute(ctx, args, s, t.run)
}

func (t *dumpTool) run(ctx context.Context) error {
	if err := t.validateOptions(); err != nil {
		return err
	}
	if *t.bootstrap != "" {
		return t.dumpCluster(ctx)
	}
	return t.dumpFiles()
}

func (t *dumpTool) validateOptions() error {
	if *t.format == "" {
		*t.format = formatText
	}
	switch {
	case (*t.files == "") == (*t.bootstrap == ""):
		return &usageError{"Exactly one of --files and --bootstrap-server must be specified", true}
	case *t.format != formatText && *t.format != formatJSONLines:
		return usagef("--format must be %s or %s", formatText, formatJSONLines)
	case *t.mirrorState && *t.metadata:
		return usagef("Only one decoder may be specified")
	case *t.metadata && (*t.bootstrap != "" || *t.format == formatJSONLines):
		return usagef("--cluster-metadata-decoder is only valid with --files and --format text")
	}
	if *t.bootstrap != "" || *t.format == formatJSONLines {
		*t.mirrorState = true
	}
	*t.printData = *t.printData || *t.mirrorState || *t.metadata
	*t.deep = *t.deep || *t.printData
	return nil
}

func (t *dumpTool) dumpFiles() error {
	files, err := t.expandFiles()
	if err != nil {
		return err
	}
	for _, file := range files {
		if *t.format == formatText {
			t.outf("Dumping %s\n", file)
		}
		if err := t.dumpFile(file); err != nil {
			return err
		}
	}
	return nil
}

func (t *dumpTool) dumpFile(file string) error {
	if _, err := os.Stat(file); err != nil {
		return err
	}
	switch filepath.Ext(file) {
	case ".log":
		return t.dumpSegment(file)
	case ".index":
		return t.dumpIndex(file)
	case ".timeindex":
		return t.dumpTimeIndex(file)
	case ".txnindex":
		return t.dumpTxnIndex(file)
	case ".snapshot":
		return t.dumpProducers(file)
	default:
		t.errf("Ignoring unknown file %s\n", file)
		return nil
	}
}

// expandFiles replaces each directory in --files with its segment files, in order.
func (t *dumpTool) expandFiles() ([]string, error) {
	var out []string
	for _, name := range append(messages.ParseList(*t.files), t.Args()...) {
		info, err := os.Stat(name)
		// Keep a path that cannot be read, so that dumpFile reports the error later.
		if err != nil || !info.IsDir() {
			out = append(out, name)
			continue
		}
		dirs := []string{name}
		if *t.mirrorState {
			partitions, err := filepath.Glob(filepath.Join(name, messages.MirrorStateTopic+"-*"))
			if err != nil {
				return nil, fmt.Errorf("list %s: %w", name, err)
			}
			slices.SortFunc(partitions, func(a, b string) int { return partitionOf(a) - partitionOf(b) })
			dirs = append(dirs, partitions...)
		}
		for _, dir := range dirs {
			logs, err := filepath.Glob(filepath.Join(dir, "*.log"))
			if err != nil {
				return nil, fmt.Errorf("list %s: %w", dir, err)
			}
			slices.Sort(logs)
			out = append(out, logs...)
		}
	}
	if len(out) == 0 {
		return nil, fmt.Errorf("no .log files found in %s: --files accepts files or partition directories, such as %s",
			*t.files, filepath.Join(*t.files, "my-topic-0"))
	}
	return out, nil
}

func partitionOf(dir string) int {
	n, err := strconv.Atoi(dir[strings.LastIndexByte(dir, '-')+1:])
	if err != nil {
		return -1
	}
	return n
}

// batchSizeMax limits the memory that a corrupt length field can make the tool allocate.
const batchSizeMax = 1 << 30

func (t *dumpTool) dumpSegment(file string) error {
	base := strings.TrimSuffix(filepath.Base(file), ".log")
	if *t.format == formatText {
		start, err := strconv.ParseInt(base, 10, 64)
		if err != nil {
			return fmt.Errorf("the file name of %s is not a base offset", file)
		}
		t.outf("Log starting offset: %d\n", start)
	}
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	info, err := f.Stat()
	if err != nil {
		return fmt.Errorf("stat %s: %w", file, err)
	}
	pos := int64(0)
	end := min(info.Size(), int64(*t.maxBytes))
	for pos < end {
		b, err := ReadBatch(f, pos, info.Size())
		if err != nil {
			break // The remaining bytes are reported below, as in Kafka's tool.
		}
		if err := t.printBatch(b, pos); err != nil {
			return err
		}
		pos += int64(len(b))
	}
	if pos < end && end == info.Size() {
		t.outf("Found %d invalid bytes at the end of %s\n", info.Size()-pos, filepath.Base(file))
	}
	return nil
}

// ReadBatch reads the batch at byte position pos of a segment file. It fails if no complete batch
// starts there. It does not verify the CRC.
func ReadBatch(f io.ReaderAt, pos, fileSize int64) ([]byte, error) {
	head := make([]byte, batch.HeaderSize)
	if _, err := f.ReadAt(head, pos); err != nil {
		return nil, err
	}
	h, err := batch.ParseHeader(head)
	if err != nil {
		return nil, err
	}
	if int64(h.Size()) > fileSize-pos || h.Size() > batchSizeMax {
		return nil, batch.ErrCorrupt
	}
	b := make([]byte, h.Size())
	_, err = f.ReadAt(b, pos)
	return b, err
}
