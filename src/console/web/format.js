// Formats numbers, sizes and times.

import { now } from './api.js';

const BYTE_UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];
const TIME_UNITS = [
  { name: 'd', seconds: 86_400 },
  { name: 'h', seconds: 3600 },
  { name: 'min', seconds: 60 },
  { name: 's', seconds: 1 },
];
const wholeNumber = new Intl.NumberFormat('en', { maximumFractionDigits: 0 });
const twoDigits = new Intl.NumberFormat('en', { maximumSignificantDigits: 2 });

// Formats a number with thousands separators. Only numbers below 10 keep a fraction.
export function count(number) {
  return (Math.abs(number) < 10 ? twoDigits : wholeNumber).format(number);
}

// Returns "1 lock" or "2 locks".
export function plural(number, one, many = `${one}s`) {
  return `${count(number)} ${number === 1 ? one : many}`;
}

export function bytes(size) {
  const power = Math.min(Math.floor(Math.log2(Math.max(size, 1)) / 10), BYTE_UNITS.length - 1);
  return `${count(size / 1024 ** power)} ${BYTE_UNITS[power]}`;
}

// Formats seconds with at most two units, such as "1.2 ms" or "3 h 5 min".
export function duration(seconds) {
  if (seconds <= 0) return '0 s';
  if (seconds < 1) return `${count(seconds * 1000)} ms`;
  if (seconds < 10) return `${count(seconds)} s`;
  const [major, minor] = TIME_UNITS.filter((unit) => unit.seconds <= seconds);
  const rest = minor ? Math.floor((seconds % major.seconds) / minor.seconds) : 0;
  const text = `${Math.floor(seconds / major.seconds)} ${major.name}`;
  return rest ? `${text} ${rest} ${minor.name}` : text;
}

// Formats a time relative to now: "5 min ago" or "in 2 h".
export function ago(time) {
  const seconds = Math.trunc((now() - new Date(time)) / 1000);
  const distance = Math.abs(seconds);
  if (distance < 2) return 'just now';
  const text = duration(distance < 60 ? distance : distance - (distance % 60));
  return seconds > 0 ? `${text} ago` : `in ${text}`;
}

// Formats a time in the browser's zone, as "2026-01-31 17:30:00".
export function dateTime(time) {
  return new Date(time).toLocaleString('sv');
}

// Turns a message of the daemon, which starts in lower case, into a sentence.
export function sentence(message) {
  return message.replace(/^[a-z]/, (letter) => letter.toUpperCase()).replace(/\.?$/, '.');
}
