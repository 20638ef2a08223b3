// Formats values for display. The API reports an unknown number as -1.

export const unknown = '–';
const orUnknown = format => value => (value >= 0 && value != null ? format(value) : unknown);

export const number = orUnknown(n => n.toLocaleString('en-US'));
export const compact = orUnknown(n => n.toLocaleString('en-US', {notation: 'compact', maximumFractionDigits: 1}));
export const count = (n, noun) => `${number(n)} ${noun}${n === 1 ? '' : 's'}`;

export const bytes = orUnknown(n => {
  const power = Math.min(4, Math.floor(Math.log10(Math.max(n, 1)) / 3));
  return `${+(n / 1000 ** power).toFixed(power ? 1 : 0)} ${['B', 'kB', 'MB', 'GB', 'TB'][power]}`;
});
export const rate = orUnknown(n => bytes(n) + '/s');
export const perSecond = orUnknown(n => compact(n) + '/s');

// Durations and times are written as on the command line; see internal/timefmt.
export const duration = orUnknown(ms => {
  const tenths = Math.ceil(ms / 100);
  if (tenths < 600) return `${(tenths / 10).toFixed(1)}s`;
  const s = Math.ceil(ms / 1000);
  return `${s >= 3600 ? `${Math.floor(s / 3600)}h` : ''}${Math.floor(s / 60) % 60}m${s % 60}s`;
});

export const iso = ms => new Date(ms).toISOString();
export const clock = ms => iso(ms).slice(11, 19);
export const time = ms => (ms > 0 ? `${iso(ms).slice(0, 19)}Z` : unknown);

// sentence makes a sentence of a clause from the node.
export const sentence = text => `${text[0].toUpperCase()}${text.slice(1)}.`;

// shellWord quotes a word for a POSIX shell if necessary.
export const shellWord = word => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`);

// topicPattern returns the regular expression that matches only the given topic.
export const topicPattern = topic => topic.replaceAll('.', '\\.');
