// Numbers and times as people read them. Every time is in UTC.

export function bytes(count: number): string {
  const units = ["B", "kB", "MB", "GB", "TB", "PB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(count, 1)) / 10), units.length - 1);
  return `${number(count / 1024 ** power)} ${units[power] ?? ""}`;
}

export function number(value: number): string {
  const digits = value >= 100 ? 0 : value >= 1 ? 1 : 2;
  return value.toLocaleString("en-US", { maximumFractionDigits: digits });
}

export function duration(seconds: number): string {
  if (seconds < 1) return `${number(1000 * seconds)} ms`;
  return seconds < 120 ? `${number(seconds)} s` : `${number(seconds / 60)} min`;
}

export function engine(name: string, version: string): string {
  return `${name.endsWith("mysql") ? "MySQL edition" : "PostgreSQL"} ${version}`;
}

export function moment(time: string | number): string {
  return new Date(time).toISOString().slice(0, 19).replace("T", " ");
}

export function count(value: number, noun: string): string {
  return `${value.toLocaleString("en-US")} ${noun}${value === 1 ? "" : "s"}`;
}

export function address(host: string | null | undefined, port: number | null | undefined): string {
  if (!host || !port) return "–";
  return host.includes(":") ? `[${host}]:${port}` : `${host}:${port}`;
}

export function reason(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
