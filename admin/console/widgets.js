// Parts that several views share.

import {h} from './dom.js';
import * as fmt from './format.js';
import {isStale, redraw, setParams, state, toggle} from './state.js';

const icons = {
  overview: 'M3 12h4l3-8 4 16 3-8h4',
  topics: 'M12 3l9 5-9 5-9-5zM3 12.5l9 5 9-5M3 17l9 5 9-5',
  partitions: 'M4 4h6v6H4zM14 4h6v6h-6zM4 14h6v6H4zM14 14h6v6h-6z',
  groups: 'M9 4a4 4 0 1 0 0 8 4 4 0 0 0 0-8M2 21c0-8 14-8 14 0M17 5c3 1 3 5 0 6M19 16c2 1 3 3 3 5',
  nodes: 'M3 4h18v6H3zM3 14h18v6H3zM7 7h.01M7 17h.01',
  quarantine: 'M3 4h18v5H3zM5 9v11h14V9M10 13h4',
  audit: 'M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18M12 7v5l3 2',
  docs: 'M6 3h8l5 5v13H6zM14 3v5h5M9.5 13h6M9.5 17h6',
  good: 'M12 3l8 3v6c0 5-4 8-8 9-4-1-8-4-8-9V6zM9 12l2 2 4-4',
  warn: 'M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18M12 7v5l3 2',
  bad: 'M12 3l10 18H2zM12 10v4M12 17.5h.01',
  info: 'M4 8h15l-4-4M20 16H5l4 4',
  none: 'M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18M8 12h8',
  note: 'M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18M12 11v5M12 7.5h.01',
  down: 'M12 1v21M6 16l6 6 6-6',
  chevron: 'M9 6l6 6-6 6',
};

export const icon = name => h('svg.icon', {viewBox: '0 0 24 24', 'aria-hidden': 'true'}, h('path', {d: icons[name]}));

// levels maps each protection level that the node reports to a label and a color, worst level
// first.
export const levels = {
  'at risk': {label: 'At risk', tone: 'bad'},
  'catching up': {label: 'Catching up', tone: 'warn'},
  'protected': {label: 'Protected', tone: 'good'},
  'failed over': {label: 'Failed over', tone: 'info'},
};
export const levelOf = name => (!isStale() && levels[name]) || {label: 'Unknown', tone: 'none'};

export const badge = ({label, tone}) => h(`span.badge.${tone}`, label);
export const stateName = name => h(`span.state.${name === 'FAILED' ? 'bad' : ''}`, name || fmt.unknown);
export const notice = (tone, ...text) => h(`div.notice.${tone}`, icon(tone), h('div', text));
export const facts = pairs => h('dl.facts', pairs.filter(Boolean).map(([name, value]) => h('div', h('dt', name), h('dd', value))));
export const empty = (title, ...text) => h('div.empty', h('h3', title), h('p', text));

// command returns a command line that connects to this cluster.
export function command(program, ...args) {
  const words = ['-b', state.overview.bootstrap, ...args];
  return `${program} ${words.map(fmt.shellWord).join(' ')}`;
}

let copied = '';

async function copy(event, line) {
  getSelection().selectAllChildren(event.currentTarget.previousSibling);
  try {
    await navigator.clipboard.writeText(line);
  } catch {
    // The clipboard API needs HTTPS or localhost. The selected text may be shortened, so the event supplies the line.
    document.addEventListener('copy', e => {
      e.clipboardData.setData('text/plain', line);
      e.preventDefault();
    }, {once: true});
    if (!document.execCommand('copy')) return;
  }
  copied = line;
  redraw();
  setTimeout(() => { copied = ''; }, 1500);
}

const argumentLengthMax = 300;

// argument shortens a long list of topics until it is clicked.
function argument(text) {
  if (text.length <= argumentLengthMax || state.expanded.has(text)) return h('span', text);
  return h('span', `${text.slice(0, argumentLengthMax)}… `, disclosure(text, 'Show all'));
}

// commands renders [purpose, command line] pairs, each with a button that copies the command. here says
// whether they connect to this cluster.
export const commands = (pairs, {here = true} = {}) => h('div.commands', pairs.filter(Boolean).map(([purpose, line]) => h('div.command',
  h('span', purpose),
  h('div', h('code', line.split(/(\s)/).map((part, i) => (i % 2 ? part : argument(part)))), h('button', {onclick: e => copy(e, line), 'aria-label': `Copy the command: ${purpose}`}, copied === line ? 'Copied' : 'Copy')))),
  here && state.overview.secured && h('p.muted', 'This cluster needs TLS or SASL, so set KAGAMI_COMMAND_CONFIG to your client properties file, or add --command-config FILE.'));

export const disclosure = (key, label, name) => h('button.disclosure',
  {onclick: () => toggle(key), 'aria-expanded': state.expanded.has(key) ? 'true' : 'false', 'aria-label': name}, icon('chevron'), label);

// heading renders a column's heading. If the column has a sort key, a click sorts by it, and the next one reverses the
// order. Numbers begin with the highest. sorted is the order of the list if the address has none.
function heading([text, , cls = '', column], sorted) {
  if (!column) return h(`th.${cls}`, text);
  const current = state.params.sort ?? sorted;
  const direction = current === column ? 'ascending' : current === `-${column}` && 'descending';
  const descend = direction ? direction === 'ascending' : cls === 'num' || column === 'status';
  return h(`th.${cls}`, {'aria-sort': direction}, h('button', {onclick: () => setParams({sort: descend ? `-${column}` : column, after: ''})}, text));
}

// table renders rows. A column is [heading, cell function, class, sort key]. note returns text to show below
// a row. If details is set, a row can be expanded, and key must identify it.
export function table(columns, rows, {key, details, note, sorted = 'name'} = {}) {
  return h('div.scroll', h('table',
    h('thead', h('tr', details && h('th.expand', {'aria-label': 'Details'}), columns.map(column => heading(column, sorted)))),
    h('tbody', rows.map(row => [
      h(note?.(row) ? 'tr.noted' : 'tr',
        details && h('td.expand', disclosure(key(row), '', `Details of ${key(row)}`)),
        columns.map(([, cell, cls = '']) => h(`td.${cls}`, cell(row)))),
      note?.(row) && h('tr.note', details && h('td'), h('td', {colspan: columns.length}, h('div.reason', note(row)))),
      details && state.expanded.has(key(row)) && h('tr.details', h('td', {colspan: columns.length + 1}, details(row))),
    ]))));
}

// previousCursor maps a page's cursor to the cursor of the page before it. Paging backward needs
// this map, because the API returns only the next page's cursor.
const previousCursor = new Map();

function pager({rows, start, total, next}, param) {
  const cursor = state.params[param] ?? '';
  const forward = () => {
    previousCursor.set(param + next, cursor);
    setParams({[param]: next});
  };
  return h('div.pager',
    h('span', rows.length ? `${fmt.number(start + 1)}–${fmt.number(start + rows.length)} of ${fmt.number(total)}` : `0 of ${fmt.number(total)}`),
    h('button.previous', {disabled: !cursor, onclick: () => setParams({[param]: previousCursor.get(param + cursor)})}, 'Previous'),
    h('button.next', {disabled: !next, onclick: forward}, 'Next'));
}

// loaded renders a result of load(): its error, a loading message, or render(data).
export function loaded({data, error, superseded}, render) {
  if (error) return h('div.padded', notice('bad', error));
  return data ? h('div', {'aria-busy': superseded && 'true'}, render(data)) : h('div.empty', h('p', 'Loading…'));
}

// paged renders a result of load() that contains one page of rows, followed by the paging controls.
// param names the URL parameter that stores the page's cursor.
export const paged = (result, renderRows, whenEmpty, param = 'after') => loaded(result, data => [
  data.warnings?.length > 0 && h('div.padded', data.warnings.map(text => notice('warn', text))),
  data.total === 0 ? whenEmpty : [renderRows(data.rows), pager(data, param)],
]);

let searchTimer;

export const searchBox = (placeholder, param = 'search', cursorParam = 'after') => h('input', {
  type: 'search', name: param, placeholder, 'aria-label': placeholder, value: state.params[param] ?? '',
  oninput: ({target: {value}}) => {
    clearTimeout(searchTimer);
    searchTimer = setTimeout(() => setParams({[param]: value, [cursorParam]: ''}), 200);
  },
});

// select renders a drop-down list that sets the URL parameter param. options are [value, label]
// pairs.
export const select = (param, label, options, onchange = value => setParams({[param]: value, after: ''})) => h('select',
  {name: param, 'aria-label': label, onchange: e => onchange(e.target.value)},
  options.map(([value, text]) => h('option', {value, selected: value === (state.params[param] ?? '')}, text)));

export const mirrorOptions = () => state.overview.mirrors.map(m => [m.name, m.name]);
