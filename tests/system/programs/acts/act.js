const fs = require("fs");
const [act, path, target] = process.argv.slice(2);
const text = `${process.env.TEXT}\n`;

function hold() {
  console.log("held");
  process.stdin.resume();
}

const acts = {
  print: () => process.stdout.write(text),
  die: () => process.stdout.write(text, () => process.kill(process.pid, "SIGTERM")),
  save: () => fs.promises.writeFile(path, text),
  leave: () => fs.writeSync(fs.openSync(path, "w"), text),
  enter: () => fs.promises.writeFile(path, `${process.pid}\n`).then(hold),
  claim: () => fs.promises.rename(path, target).then(hold),
};
acts[act]();
