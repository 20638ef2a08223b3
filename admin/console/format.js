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

export const duration = orUnknown(ms => {
  const s = Math.floor(ms / 1000);
  if (s < 1) return `${Math.round(ms)} ms`;
  if (s < 60) return `${+(ms / 1000).toFixed(s < 10 ? 1 : 0)} s`;
  if (s < 3600) return `${Math.floor(s / 60)} min ${s % 60} s`;
  if (s < 86400) return `${Math.floor(s / 3600)} h ${Math.floor(s / 60) % 60} min`;
  return `${Math.floor(s / 86400)} d ${Math.floor(s / 3600) % 24} h`;
});

// Times are in UTC, like those of the command line and the logs.
export const iso = ms => new Date(ms).toISOString();
export const clock = ms => iso(ms).slice(11, 19);
export const time = ms => (ms > 0 ? iso(ms).slice(0, 19).replace('T', ' ') : unknown);

// sentence makes a sentence of a clause from the node, with its times in the format of the page.
export const sentence = text => `${text[0].toUpperCase()}${text.slice(1).replace(/([\d-]{10})T([\d:]{8})\.\d+Z/g, '$1 $2 UTC')}.`;

// shellWord quotes a word for a POSIX shell if necessary.
export const shellWord = word => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`);

// topicPattern returns the regular expression that matches only the given topic.
export const topicPattern = topic => topic.replaceAll('.', '\\.');
