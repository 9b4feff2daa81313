// The page that the address bar asks for.

export function fragment(name: "cluster" | "tab" | "token"): string | null {
  return new URLSearchParams(location.hash.slice(1)).get(name);
}

export function linkTo(cluster: string, tab?: string): string {
  return `#${new URLSearchParams(tab ? { cluster, tab } : { cluster }).toString()}`;
}
