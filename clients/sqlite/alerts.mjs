// Keeps the SQLite table `alerts` equal to a mirror. Needs Node.js 26, and no packages.
//
//   vatra mirror alerts.json --name sqlite --filter status=active | node alerts.mjs alerts.db

import { createInterface } from "node:readline";
import { DatabaseSync } from "node:sqlite";

/** @typedef {{title: string, severity: string}} Alert */
/** @typedef {{op: "put", id: string, data: Alert} | {op: "delete", id: string} | {op: "synced"}} Line */

// The alerts may be sealed, so only the owner may read the database and its journal.
process.umask(0o077);

const db = new DatabaseSync(process.argv[2] ?? "alerts.db", { timeout: 60_000 });
db.exec(`
  PRAGMA secure_delete = ON; -- An erased alert must not stay in a free page.
  CREATE TABLE IF NOT EXISTS alerts (id TEXT PRIMARY KEY, title TEXT, severity TEXT, data TEXT);
  CREATE TEMP TABLE unconfirmed (id TEXT PRIMARY KEY);
  INSERT INTO unconfirmed SELECT id FROM alerts;
`);
const sql = db.createTagStore();

for await (const text of createInterface({ input: process.stdin })) {
  /** @type {Line} */
  const line = JSON.parse(text);

  // One transaction takes all the lines that have arrived together.
  if (!db.isTransaction) {
    db.exec("BEGIN IMMEDIATE");
    setImmediate(() => db.exec("COMMIT"));
  }

  if (line.op === "put") {
    const { id, data } = line;
    sql.run`REPLACE INTO alerts VALUES (${id}, ${data.title}, ${data.severity}, ${JSON.stringify(data)})`;
    sql.run`DELETE FROM unconfirmed WHERE id = ${id}`;
  } else if (line.op === "delete") {
    sql.run`DELETE FROM alerts WHERE id = ${line.id}`;
  } else if (line.op === "synced") {
    sql.run`DELETE FROM alerts WHERE id IN unconfirmed`;
  }
}
