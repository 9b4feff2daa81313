// The end of an instance's log files.

import { call } from "./api";
import { card, field, h, note, update } from "./dom";
import { Source, setOptions } from "./source";
import type { View } from "./view";

const LINES = 500;
const PAUSE_MS = 2000;

export class LogTab {
  private readonly file = h("select");
  private readonly text = h("pre", { class: "log", tabindex: "0" });
  private readonly source = new Source([field("File", this.file)], card(`The last ${LINES} lines`, this.text), {
    ask: (instance) => this.read(instance),
    show: ({ names, text }) => {
      const wasAtEnd = this.text.scrollTop + this.text.clientHeight >= this.text.scrollHeight - 1;
      setOptions(this.file, names.map((name) => [name, name]));
      update(this.text, text);
      if (wasAtEnd) this.text.scrollTop = this.text.scrollHeight;
    },
    pauseMs: () => PAUSE_MS,
  });
  private readonly refusal = note("Logs contain statements, so a read-only key cannot see them.");
  readonly element = h("div", {}, this.refusal, this.source.element);

  show(view: View): void {
    [this.refusal.hidden, this.source.element.hidden] = [!view.key.read_only, view.key.read_only];
    if (!view.key.read_only) this.source.follow(view);
  }

  private async read(DBInstanceIdentifier: string): Promise<{ names: string[]; text: string }> {
    const listed = await call<{ DescribeDBLogFiles: { LogFileName: string }[] }>("DescribeDBLogFiles", { DBInstanceIdentifier }).catch((error: unknown) => {
      setOptions(this.file, []);
      throw error;
    });
    const names = listed.DescribeDBLogFiles.map((file) => file.LogFileName);
    const LogFileName = names.find((name) => name === this.file.value) ?? names[0];
    if (!LogFileName) throw new Error("The instance has no log file.");
    const piece = await call<{ LogFileData: string }>("DownloadDBLogFilePortion", { DBInstanceIdentifier, LogFileName, NumberOfLines: String(LINES) });
    return { names, text: piece.LogFileData };
  }
}
