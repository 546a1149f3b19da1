// Converts between a file's text and that of a text area, which turns every line ending into LF.

const BOM = '\ufeff';
const ENDING = /\r\n|\r|\n/g;

export function toEditable(original) {
  return original.slice(original.startsWith(BOM) ? 1 : 0).replace(ENDING, '\n');
}

// Restores the byte order mark and the endings of `original`. An unchanged line keeps its own
// ending, and a new one gets that of the line in whose place it is.
export function fromEditable(edited, original) {
  const endings = original.match(ENDING) ?? ['\n'];
  const [before, after] = [toEditable(original), edited].map((text) => text.split('\n'));
  const origins = lineOrigins(before, after);
  const ending = (index) => endings[origins[index]] ?? endings.at(-1);
  const lines = after.slice(0, -1).map((line, index) => line + ending(index));
  return (original.startsWith(BOM) ? BOM : '') + lines.join('') + after.at(-1);
}

// Returns for each line of `after` the index of the corresponding line of `before`.
function lineOrigins(before, after) {
  const shift = before.length - after.length;
  let [start, end] = [0, after.length];
  while (start < end && before[start] === after[start]) start++;
  while (end > start && before[end - 1 + shift] === after[end - 1]) end--;
  const places = new Map();
  for (let index = end + shift - 1; index >= start; index--) {
    if (!places.has(before[index])) places.set(before[index], []);
    places.get(before[index]).push(index);
  }
  return after.map((line, index) => {
    if (index < start) return index;
    return index >= end ? index + shift : (places.get(line)?.pop() ?? index);
  });
}
