// The Backups page, from the first node to a downloaded file.

import { readFile } from 'node:fs/promises';
import { assert, check, eventually, hosts, lacks, login, run, sh, shows } from './harness.mjs';

const NODE = '<img src=x onerror=alert(1)> & #?\\';
const SHOWN_NODE = `${NODE}\\`;
const FILE = '<script>alert(1)<script>.html';

const link = (scope, name) => scope.getByRole('link', { name, exact: true }).first();
const button = (scope, name) => scope.getByRole('button', { name }).first();
const tableOf = (page, name) => page.getByRole('group', { name });

async function save(page, name) {
  const [download] = await Promise.all([page.waitForEvent('download'), button(page, name).click()]);
  return download.path();
}

let changesUrl;

await run({
  async 'a node appears, and an administrator starts its backup'() {
    const page = await login(hosts[0], 'admin', '/backups');
    await shows(page, 'No backups of files yet');
    await sh(`n="$a/backup/node/$1"; mkdir files "$n"; echo old > "files/$2"
      echo "while test -e $PWD/gate; do sleep 0.2; done" > hook
      echo "full path=$PWD/files period=3h keep='last 1' before='sh $PWD/hook'" > "$n/strategy"`,
    NODE, FILE);
    await shows(tableOf(page, 'Nodes'), /^ok$/);
    await sh('touch gate; echo new > "files/$1"', FILE);
    await button(page, 'Back up').click();
    await button(page, 'Cancel').click();
    assert.doesNotMatch(await readFile(hosts[0].log, 'utf8'), /start backup/);
    await button(page, 'Back up').click();
    await button(page, 'Start backup').click();
    await shows(page, /running sh .*hook/);
    assert.match(await readFile(hosts[0].log, 'utf8'), /start backup full of <img/);
    await check(page, 'backups');
    await sh('rm gate');
    await page.getByRole('img', { name: `2 runs of ${SHOWN_NODE}, 0 not complete` }).waitFor();
    await lacks(page, 'In progress');

    await link(page, SHOWN_NODE).press('Enter');
    await shows(page, 'retention keeps 1 and removes 1');
    await link(page, 'Week').click();
    await shows(page, '−7 d');
    await check(page, 'backups-node');
    changesUrl = await link(page, 'Changes').getAttribute('href');

    await page.setViewportSize({ width: 390, height: 844 });
    for (const name of ['Next runs', 'Snapshots']) {
      assert.match(await tableOf(page, name).innerText(), /full \S+files/);
    }
  },

  async 'snapshots are compared, browsed and downloaded'() {
    const page = await login(hosts[0], 'admin', changesUrl);
    await shows(page, '1 modified');
    await check(page, 'backups-changes');
    assert.equal(await readFile(await save(page, 'Old version'), 'utf8'), 'old\n');
    await link(page, 'Files').click();
    await link(page, 'files').click();
    await shows(tableOf(page, 'Files'), FILE);

    const requests = [];
    page.on('request', (request) => requests.push(new URL(request.url()).pathname));
    await check(page, 'backups-files');
    assert.equal(await sh('tar -xOf "$1"', await save(page, 'Download as tar')), 'new');
    await page.waitForResponse(/backups\/snapshots/);
    assert(!requests.includes('/api/v1/backups/files'), 'a live update reads no repository');
  },

  async 'an administrator schedules a backup, and restores from it'() {
    const site = await sh('mkdir "my site"; echo page > "my site/index"; realpath "my site"');
    const page = await login(hosts[0], 'admin', '/backups');
    const dialog = page.getByRole('dialog');
    const submit = async (label, value, answer) => {
      await dialog.getByLabel(label).fill(value);
      await page.keyboard.press('Enter');
      await shows(page, answer);
    };

    await button(page, 'Schedule a backup').click();
    await dialog.getByLabel('Period').fill('1d before=date');
    await submit('File or directory', '/no/such', 'exists on a');
    await submit('File or directory', site, 'Invalid backup strategy');
    await submit('Period', '6h', 'is scheduled.');
    await button(page, 'Schedule a backup').click();
    await submit('File or directory', site, 'the same source');
    await submit('File or directory', await sh('realpath hook'), 'hook is scheduled.');
    assert.equal(await sh('wc -l < $a/backup/node/a/strategy'), '2');

    const list = 'keepfs backup list a --at $a | grep "complete.*my site"';
    const [, snapshot] = (await eventually('the first backup', () => sh(list))).split(/ +/);
    await page.goto(`/backups?node=a&snapshot=${encodeURIComponent(snapshot)}`);
    await button(page, 'Restore').click();
    await dialog.getByLabel('Path in the snapshot').fill(site);
    await submit('Destination', site, 'is not empty');
    await check(page, 'backups-restore');
    await submit('Destination', `${site} again`, 'Restored to');
    assert.equal(await readFile(`${site} again/index`, 'utf8'), 'page\n');
  },

  async 'tasks of one name are told apart, and a failed stream hides no good backup'() {
    const [one, two] = (await sh(`mkdir one two; touch one/file two/file; n=$a/backup/node/twins
      mkdir $n; printf 'auto path=%s\\n' $PWD/{one,two} > $n/strategy; echo auto > $n/run
      echo $PWD/{one,two}`)).split(' ');
    const page = await login(hosts[0], 'admin', '/backups?node=twins');
    await button(page, `Run auto ${two}`).click();
    assert.equal(await page.getByRole('dialog').getByRole('listitem').innerText(), `auto ${two}`);
    await button(page, 'Start backup').click();
    const report = await eventually('the run ends', () =>
      sh('r=$(cat $a/backup/node/twins/run); [[ $r = "asked = auto /"*ok ]]; echo "$r"'));
    assert.deepEqual(report.match(/^\[.*/gm), [`[auto ${two}]`]);

    await link(page, 'Changes').click();
    const options = page.getByRole('option');
    await options.nth(1).waitFor({ state: 'attached' });
    const tasks = (await options.allTextContents()).map((text) => text.split(' auto ')[1]);
    assert.deepEqual(tasks.toSorted(), [one, two]);

    await sh('! keepfs backup store twins --at $a -- sh -c "echo part; exit 3"');
    await page.goto('/backups');
    const row = tableOf(page, 'Nodes').getByRole('row').filter({ hasText: 'twins' });
    await shows(row, /^failed$/);
    assert.match(await row.innerText(), /(ago|just now), partial/);
    assert.match(await sh('! keepfs backup status twins --at $a'), /twins +failed +a +\S+ ago/);
  },

  async 'a viewer sees states, but no files and no buttons'() {
    const page = await login(hosts[0], 'viewer', changesUrl);
    await shows(page, 'Only administrators can read this snapshot');
    await link(page, SHOWN_NODE).click();
    await shows(tableOf(page, 'Copies'), /^ok$/);
    assert.equal(await page.getByRole('main').getByRole('button').count(), 0);
  },
});
